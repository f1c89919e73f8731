//! The `bench` command: see the README beside this crate.

mod arguments;

use std::fmt::Display;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use bank_transfer::BoxError;
use bench::loads::LoadPlan;
use bench::program_comparison::Comparison;
use bench::{ClusterSettings, Turns, folder_on_disk, http_cost, retention_cost, single_point};
use clap::Parser as _;
use serde::Serialize;
use unanimo_harness::{exit_with_parent, open_log};
use unanimo_program::until_terminated;

use crate::arguments::{Arguments, Command};

/// The exit code of a process that Ctrl-C ended.
const INTERRUPTED: u8 = 130;

/// The allocator of the `unanimo` binary. All processes use it, so that the comparison is fair.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let log = open_log(arguments.command.is_some());
    // Uses the same runtime configuration as a `unanimo` node. The processes share the CPUs, so no process
    // needs a worker for each CPU.
    let runtime = unanimo_program::runtime();
    let result = runtime.map_err(BoxError::from).and_then(|runtime| {
        runtime.block_on(async {
            match arguments.command {
                Some(command) => serve(command).await.map(|()| ExitCode::SUCCESS),
                None => measure(arguments).await,
            }
        })
    });
    result.unwrap_or_else(|error| {
        log.end_with(format_args!("bench: {}", unanimo_core::error_chain(&*error)));
        ExitCode::FAILURE
    })
}

/// Runs one process of the benchmark.
async fn serve(command: Command) -> Result<(), BoxError> {
    exit_with_parent()?;
    match command {
        Command::Coordinator { config, probe } => bench::serve_coordinator(&config, &probe).await?,
        Command::Bank(bank) => bench::serve_bank(bank).await?,
    }
    Ok(())
}

async fn measure(arguments: Arguments) -> Result<ExitCode, BoxError> {
    // Installs the signal handler before the run starts, so that an interrupted run can stop its child
    // processes.
    let interrupted = until_terminated()?;
    // Dropping the future ends the processes and removes their data.
    tokio::select! {
        measured = run(arguments) => measured.map(|()| ExitCode::SUCCESS),
        () = interrupted => {
            let _ = writeln!(io::stderr(), "bench: interrupted; all processes were stopped");
            Ok(ExitCode::from(INTERRUPTED))
        }
    }
}

async fn run(arguments: Arguments) -> Result<(), BoxError> {
    arguments.check()?;
    let executable = std::env::current_exe()?;
    let settings = ClusterSettings {
        folder: folder_on_disk(arguments.data.as_deref(), &executable)?,
        executable,
        storage: arguments.bank.unwrap_or_default(),
        adapter: arguments.adapter,
        tls: arguments.tls,
        early_answer: arguments.early_answer,
        proxies: false,
    };
    let progress = |message: &str| drop(writeln!(io::stderr(), "bench: {message}"));
    if let Some(loads) = arguments.loads() {
        let plan = LoadPlan {
            storage: arguments.bank,
            quick: arguments.quick,
            turns: arguments.turns.map(usize::from),
            turn_length: arguments.turn_length,
            timeout: Duration::from_secs(arguments.timeout),
            against: arguments.against.clone(),
        };
        // Prints the rows of each load at once, so that they are not lost if a later one fails.
        for (load, storage) in plan.select(loads, settings.adapter.kind)? {
            progress(load.name());
            let rows = plan.measure(load, storage, &settings).await;
            for row in rows? {
                print(&row, arguments.json)?;
            }
        }
        return Ok(());
    }
    if let (Some(one), Some(other)) = (arguments.one(), &arguments.against) {
        let comparison = Comparison {
            other: other.clone(),
            this: settings.executable,
            folder: settings.folder,
            storage: settings.storage,
            adapter: settings.adapter,
            one,
            pairs: arguments.pairs,
        };
        return print(&comparison.run(progress).await?, arguments.json);
    }
    if let Some(one) = arguments.one() {
        return print(&single_point::measure(&settings, one).await?, arguments.json);
    }
    if let Some(decisions) = arguments.retained {
        let retained = retention_cost::measure(&settings.folder, decisions, progress).await?;
        return print(&retained, arguments.json);
    }
    // Only --http is left.
    let usual = Duration::from_millis(if arguments.quick { 700 } else { 2000 });
    let turns = Turns {
        count: arguments.turns.map_or(5, usize::from),
        duration: arguments.turn_length.unwrap_or(usual),
    };
    print(&http_cost::measure(&settings, turns).await?, arguments.json)
}

fn print(measured: &(impl Serialize + Display), json: bool) -> Result<(), BoxError> {
    match json {
        true => println!("{}", serde_json::to_string(measured)?),
        false => println!("{measured}"),
    }
    Ok(())
}
