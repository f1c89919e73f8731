//! The `unanimo-simulate` command: see `testing/simulation/README.md`.

use std::io::{self, Write as _};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use unanimo_simulation::{MutantsArguments, SimulateArguments};

/// Uses mimalloc, because a run makes millions of short-lived allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs the protocol in simulated time.
#[derive(Debug, Parser)]
#[command(name = "unanimo-simulate", version, args_conflicts_with_subcommands = true)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    simulate: SimulateArguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Plants bugs, one at a time. Needs a build with `--features mutants`.
    Mutants(MutantsArguments),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let done = match arguments.command {
        Some(Command::Mutants(mutants)) => mutants.run(),
        None => arguments.simulate.run(),
    };
    match done {
        Ok(code) => code,
        Err(error) => {
            let _ = writeln!(io::stderr(), "{error}");
            ExitCode::FAILURE
        }
    }
}
