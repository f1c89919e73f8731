//! An internal test rig: the shipped coordinator, participant library and client, on a simulated network and
//! simulated disks.
//!
//! The tests of `unanimo-core` run only the rules, and the fault tests in `jepsen-style-tests` cannot repeat a
//! run. This program lies between them. It runs the shipped drivers, with gRPC, the HTTP gateway and Raft, on
//! one thread, and a seed gives the same run byte for byte. It leaves out TLS, sled, changes of membership and
//! real kernels.
//!
//! A run goes through these modules:
//!
//! 1. `plan` draws the sizes, times and faults from the seed.
//! 2. `run` starts the processes of `cluster` on the clocks, disks and network of `environment`, and injects
//!    the faults. Participants without a data folder use the simulated `database`.
//! 3. `decision_observer` and `retention_observer` check each decision, each answer and each step of cluster
//!    time at the moment when it happens.
//! 4. The faults stop, and `run_checker` compares the accounts and the `journals` with what initiators were
//!    told.
//!
//! `notes` collects the trace and the violations, and `batch` runs many seeds. `testing/full-stack/README.md`
//! has the commands, the faults and the checks.

mod batch;
mod cluster;
mod database;
mod decision_observer;
mod draw;
mod environment;
mod journals;
mod notes;
mod plan;
mod retention_observer;
mod run;
mod run_checker;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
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
    Seeds(batch::Seeds),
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
