//! An internal test rig: the shipped coordinator, participant library and client, on a simulated network and
//! simulated disks.
//!
//! The simulator in `testing/simulation` runs only the rules of `unanimo-core`, and the fault tests in
//! `jepsen-style-tests` cannot repeat a run. This program lies between them. It runs the shipped drivers,
//! with gRPC and Raft, on one thread, and a seed gives the same run byte for byte. It leaves out TLS, sled,
//! changes of membership and real kernels.
//!
//! A run goes through these modules:
//!
//! 1. `plan` draws the sizes, times and faults from the seed.
//! 2. `run` starts the processes of `cluster` on the clocks, disks and network of `environment`, and injects
//!    the faults. Participants without a data folder use the simulated `database`.
//! 3. `decision_observer` checks each decision and each answer at the moment when it happens.
//! 4. The faults stop, and `run_checker` compares the accounts and the `journals` with what initiators were
//!    told.
//!
//! `notes` collects the trace and the violations. `batch` runs many seeds, and `mutants` runs them with
//! planted bugs. `testing/full-stack/README.md` has the commands, the faults and the checks.

mod batch;
mod cluster;
mod database;
mod decision_observer;
mod draw;
mod environment;
mod journals;
mod mutants;
mod notes;
mod plan;
mod run;
mod run_checker;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use unanimo_program::{LogFormat, log_to};

use crate::environment::process_random;

/// The allocator of the `unanimo` command. A run makes millions of short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the real coordinator and participant on a simulated network and simulated disks, deterministically
/// from seeds.
#[derive(Debug, Parser)]
#[command(name = "unanimo-full-stack", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one seed, and print the result as one line of JSON.
    Seed {
        /// The seed.
        seed: u64,
        /// Print the trace first.
        #[arg(long)]
        trace: bool,
        /// Write the history and the evidence into this folder, for the checkers of the fault tests.
        #[arg(long)]
        folder: Option<PathBuf>,
    },
    /// Run many seeds, each in its own process.
    Seeds(Seeds),
    /// Plant bugs, one at a time, and count the seeds needed to find each.
    Mutants(mutants::MutantsArguments),
}

#[derive(Debug, Args)]
pub(crate) struct Seeds {
    /// Number of seeds.
    #[arg(long, default_value_t = 50)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Number of parallel seeds.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Run each seed twice, and compare the traces.
    #[arg(long)]
    twice: bool,
    /// Stop at the first seed with a violation.
    #[arg(long)]
    until_violation: bool,
    /// Write the history and the evidence of each seed into a subfolder of this folder.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Print the result as one line of JSON.
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    log_to(io::stderr, LogFormat::Text, "off");
    if let Err(error) = unanimo_coordinator::mutants::plant_selected() {
        let _ = writeln!(io::stderr(), "unanimo-full-stack: {error}");
        return ExitCode::FAILURE;
    }
    let result = match arguments.command {
        Command::Seed { seed, trace, folder } => run_and_print(seed, trace, folder.as_deref()),
        Command::Seeds(seeds) => batch::run(&seeds),
        Command::Mutants(options) => mutants::test_mutants(&options),
    };
    result.unwrap_or_else(|error| {
        let _ = writeln!(io::stderr(), "unanimo-full-stack: {error}");
        ExitCode::FAILURE
    })
}

fn run_and_print(
    seed: u64,
    trace: bool,
    folder: Option<&Path>,
) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let outcome = process_random::with_seed(seed, || {
        run::run(seed, trace, folder).map_err(|error| error.to_string())
    })??;
    println!("{}", serde_json::to_string(&outcome)?);
    Ok(match outcome.violations.is_empty() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}
