//! The `bench` command: see the README beside this crate.

mod arguments;

use std::fmt::Display;
use std::fs;
use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use bench::loads::LoadPlan;
use bench::program_comparison::Comparison;
use bench::{ClusterSettings, Plan, folder_on_disk, http_cost, retention_cost, single_point};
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

type AnyError = Box<dyn std::error::Error>;

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let log = open_log(arguments.command.is_some());
    // Uses the same runtime configuration as a `unanimo` node. The processes share the CPUs, so no process
    // needs a worker for each CPU.
    let runtime = unanimo_program::runtime();
    let result = runtime.map_err(AnyError::from).and_then(|runtime| {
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
async fn serve(command: Command) -> Result<(), AnyError> {
    exit_with_parent()?;
    match command {
        Command::Coordinator { config, probe } => bench::serve_coordinator(&config, &probe).await?,
        Command::Bank(bank) => bench::serve_bank(bank.into()).await?,
    }
    Ok(())
}

async fn measure(arguments: Arguments) -> Result<ExitCode, AnyError> {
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

async fn run(arguments: Arguments) -> Result<(), AnyError> {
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
            timeout: Duration::from_secs(arguments.timeout),
            against: arguments.against.clone(),
        };
        // Prints the rows of each load at once, so that they are not lost if a later one fails.
        for (load, storage) in plan.select(loads, settings.adapter.kind)? {
            progress(load.name());
            let rows = plan.measure(load, storage, &settings).await;
            for row in rows.map_err(|error| error as AnyError)? {
                print(&row, arguments.json)?;
            }
        }
        return Ok(());
    }
    let mut plan = if arguments.quick {
        Plan::quick()
    } else {
        Plan::full()
    };
    plan.turns.count = arguments.turns.map_or(plan.turns.count, usize::from);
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
    if arguments.http {
        return print(&http_cost::measure(&settings, plan.turns).await?, arguments.json);
    }
    if let Some(decisions) = arguments.retained {
        let retained = retention_cost::measure(&settings.folder, decisions, progress).await?;
        return print(&retained, arguments.json);
    }
    let results = bench::run(&settings, &plan, progress).await?;
    // Prints the figures first, so that they are not lost if writing the HTML page fails.
    print_lines(&results, results.to_json_lines(), arguments.json)?;
    if let Some(file) = &arguments.html {
        let written = fs::write(file, results.to_html());
        written.map_err(|error| format!("cannot write {} (--html): {error}", file.display()))?;
    }
    Ok(())
}

fn print(measured: &(impl Serialize + Display), json: bool) -> Result<(), AnyError> {
    print_lines(measured, serde_json::to_string(measured), json)
}

fn print_lines(
    measured: &impl Display,
    lines: serde_json::Result<String>,
    json: bool,
) -> Result<(), AnyError> {
    if json {
        println!("{}", lines?);
    } else {
        println!("{measured}");
    }
    Ok(())
}
