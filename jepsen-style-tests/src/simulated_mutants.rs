//! Mutation testing of the protocol: the simulator has to detect planted bugs.
//!
//! The bugs are compiled into a separate program in its own target folder, so that no other program contains
//! any.

use std::io;
use std::process::{Command, ExitStatus};

use crate::cargo;

/// Options of the mutation test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimulatedMutants {
    /// The mutants to test, such as M4. If empty, all mutants of the protocol are tested.
    pub only: Vec<String>,
    /// Maximum number of runs for each mutant.
    pub seeds: u64,
    /// Print the result as one line of JSON.
    pub json: bool,
}

/// Builds the simulator with planted bugs if necessary, and runs the mutation test. Its exit status is
/// success only if every mutant was found.
///
/// # Errors
///
/// Cargo cannot be started.
pub fn run(options: &SimulatedMutants) -> io::Result<ExitStatus> {
    command(options).status()
}

fn command(options: &SimulatedMutants) -> Command {
    let mut command = cargo::run("unanimo-simulation");
    command
        .args(["--features", "mutants", "--target-dir"])
        .arg(cargo::target().join("mutants"))
        .args(["--", "mutants"])
        .args(["--seeds", &options.seeds.to_string()]);
    if !options.only.is_empty() {
        command.args(["--only", &options.only.join(",")]);
    }
    if options.json {
        command.arg("--json");
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_passed_to_the_simulator() {
        let options = SimulatedMutants {
            only: vec!["M1".to_owned(), "M4".to_owned()],
            seeds: 7,
            json: true,
        };
        let command = command(&options);
        let arguments: Vec<_> = command.get_args().map(|text| text.to_str().unwrap()).collect();
        let separator = arguments.iter().position(|text| *text == "--").unwrap();
        assert_eq!(
            arguments[separator + 1..],
            ["mutants", "--seeds", "7", "--only", "M1,M4", "--json"]
        );
        assert!(
            arguments[..separator].contains(&"mutants"),
            "the cargo command lacks the feature `mutants`"
        );
    }
}
