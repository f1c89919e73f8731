//! The `jepsen-style-tests` command: see the README beside this crate.

mod common_arguments;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use bank_transfer::banks::process::BankArguments;
use bank_transfer::command::serve_bank;
use clap::{Args, Parser, Subcommand};
use jepsen_style_tests::checker::Verdict;
use jepsen_style_tests::cluster::CLUSTER;
use jepsen_style_tests::report::{StoredRun, Summary};
use jepsen_style_tests::run::run;
use jepsen_style_tests::store::StoreConfig;
use jepsen_style_tests::{full_stack, messages, mutants, runbook, store};
use unanimo_core::error_chain;
use unanimo_program::{LOG_FILTER, LogFormat, LogOutput, log_to};

use common_arguments::CommonArguments;

/// The allocator of the `unanimo` binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

type AnyError = Box<dyn std::error::Error>;

/// Runs a cluster of real processes with clients and injected faults, and checks the history.
#[derive(Debug, Parser)]
#[command(name = "jepsen-style-tests", version)]
struct CommandLine {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// One run.
    Run(RunArguments),
    /// Check a finished run again from its folder, and rewrite its report.
    Check {
        /// The folder.
        folder: PathBuf,
        /// Print the result as one line of JSON.
        #[arg(long)]
        json: bool,
    },
    /// Repeat runs with all workloads and new seeds, until the time is up or a run fails.
    Soak(SoakArguments),
    /// Send messages between services while every server and process involved is killed in turn, and compare
    /// their effects with the messages.
    Messages(messages::Arguments),
    /// Follow the operators' manual on real processes under load, from one version to another, and audit the
    /// transfers: see `.ci/long runbook`.
    Runbook(runbook::Arguments),
    /// List workloads and faults, and what this machine supports.
    List,
    /// Mutation testing: plant bugs, one at a time, and show which tests, seeds or checkers find them. Runs of
    /// real processes need a build with `--features mutants`.
    Mutants(mutants::Arguments),
    /// Run the real coordinator and participant on a simulated network and simulated disks: see
    /// testing/full-stack/README.md.
    Simulate(full_stack::Arguments),
    /// Run a coordinator node.
    #[command(hide = true)]
    Coordinator {
        #[arg(long)]
        config: PathBuf,
    },
    /// Run a participant.
    #[command(hide = true)]
    Participant(StoreArguments),
    /// Run a bank of `examples/bank-transfer`, for the drills.
    #[command(hide = true)]
    Bank(BankArguments),
    /// Run a relay, a consumer or another process of `messages`.
    #[command(hide = true)]
    MessageProcess(messages::ProcessArguments),
}

#[derive(Debug, Args)]
struct StoreArguments {
    #[arg(long)]
    name: String,
    #[arg(long)]
    listen: String,
    /// The advertised address.
    #[arg(long)]
    address: String,
    #[arg(long, value_delimiter = ',')]
    coordinators: Vec<String>,
    #[arg(long)]
    data: PathBuf,
    /// The file in which the participant records its replies, outside its data folder.
    #[arg(long)]
    said: PathBuf,
    /// The folder with its certificate.
    #[arg(long)]
    certificates: Option<PathBuf>,
    /// The connection string of the database with its cells.
    #[arg(long)]
    database: Option<String>,
    /// Keep the participant's journal in that database.
    #[arg(long, requires = "database")]
    without_folder: bool,
    /// The size of its journal's segments.
    #[arg(long)]
    segment_mib: Option<u16>,
}

#[derive(Debug, Args)]
struct RunArguments {
    /// The workload.
    #[arg(long, default_value = "bank")]
    workload: String,
    #[command(flatten)]
    choice: CommonArguments,
    /// The seed of all random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Debug, Args)]
struct SoakArguments {
    /// How long to keep starting runs. A run that is in progress when the time is up is completed.
    #[arg(long)]
    minutes: u64,
    /// The workloads, separated by commas; `all` for every workload in turn.
    #[arg(long, default_value = "all", value_delimiter = ',')]
    workload: Vec<String>,
    #[command(flatten)]
    choice: CommonArguments,
    /// The seed of the first round of workloads; each further round uses the next one.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = CommandLine::parse();
    let log = LogOutput::open();
    log_to(log.lines(), LogFormat::Text, LOG_FILTER);
    if let Err(error) = unanimo_coordinator::mutants::plant_selected() {
        log.end_with(format_args!("jepsen-style-tests: {error}"));
        return ExitCode::FAILURE;
    }
    let result = match arguments.command {
        Command::Run(arguments) => run_once(arguments).await,
        Command::Check { folder, json } => check(&folder, json),
        Command::Soak(arguments) => soak(arguments).await,
        Command::Messages(arguments) => send_messages(&arguments).await,
        Command::Runbook(arguments) => runbook::run(arguments).await,
        Command::List => list(),
        Command::Mutants(arguments) => test_mutants(&arguments).await,
        Command::Simulate(arguments) => simulate(&arguments),
        Command::Coordinator { config } => coordinator(config).await,
        Command::Participant(arguments) => participant(arguments).await,
        Command::Bank(arguments) => serve_bank(arguments).await.map(|()| ExitCode::SUCCESS),
        Command::MessageProcess(arguments) => message_process(&arguments).await,
    };
    result.unwrap_or_else(|error| {
        log.end_with(format_args!("jepsen-style-tests: {}", error_chain(&*error)));
        ExitCode::FAILURE
    })
}

async fn coordinator(config: PathBuf) -> Result<ExitCode, AnyError> {
    unanimo_harness::exit_with_parent()?;
    let config = unanimo_coordinator::Config::load(&config)?;
    unanimo_coordinator::run(config, unanimo_program::until_terminated()?).await?;
    Ok(ExitCode::SUCCESS)
}

async fn participant(arguments: StoreArguments) -> Result<ExitCode, AnyError> {
    unanimo_harness::exit_with_parent()?;
    let config = StoreConfig {
        name: arguments.name.parse()?,
        cluster: CLUSTER.parse()?,
        listen: arguments.listen,
        address: arguments.address,
        coordinators: arguments.coordinators,
        data: arguments.data,
        reply_log: arguments.said,
        certificates: arguments.certificates,
        database: arguments.database,
        without_folder: arguments.without_folder,
        segment_mib: arguments.segment_mib,
    };
    store::run(config).await?;
    Ok(ExitCode::SUCCESS)
}

async fn message_process(arguments: &messages::ProcessArguments) -> Result<ExitCode, AnyError> {
    unanimo_harness::exit_with_parent()?;
    let ended = messages::run_process(arguments).await;
    ended.map_err(|error| error_chain(&*error))?;
    Ok(ExitCode::SUCCESS)
}

async fn send_messages(arguments: &messages::Arguments) -> Result<ExitCode, AnyError> {
    let report = messages::run(arguments).await;
    let report = report.map_err(|error| error_chain(&*error))?;
    match arguments.json {
        true => println!("{}", serde_json::to_string(&report)?),
        false => println!("{report}"),
    }
    Ok(match report.holds() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn simulate(arguments: &full_stack::Arguments) -> Result<ExitCode, AnyError> {
    let (report, passed) = full_stack::run(arguments)?;
    match arguments.json {
        true => println!("{report}"),
        false => println!("{report:#}"),
    }
    Ok(match passed {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn list() -> Result<ExitCode, AnyError> {
    print!("{}", jepsen_style_tests::machine::list());
    Ok(ExitCode::SUCCESS)
}

async fn test_mutants(arguments: &mutants::Arguments) -> Result<ExitCode, AnyError> {
    let table = mutants::run(arguments).await?;
    print!("{table}");
    if arguments.json {
        println!("{}", serde_json::to_string(&table)?);
    }
    Ok(match table.has_passed() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

async fn run_once(arguments: RunArguments) -> Result<ExitCode, AnyError> {
    let RunArguments {
        workload,
        choice,
        seed,
    } = arguments;
    let folder = choice.folder()?;
    let result = run(choice.plan(&workload, seed, folder.clone())?).await?;
    print_summary(&StoredRun::new(&folder, result)?.write()?, choice.json)
}

fn check(folder: &Path, json: bool) -> Result<ExitCode, AnyError> {
    let mut stored = StoredRun::read(folder)?;
    stored.judge();
    print_summary(&stored.write()?, json)
}

async fn soak(arguments: SoakArguments) -> Result<ExitCode, AnyError> {
    let SoakArguments {
        minutes,
        workload: asked,
        choice,
        seed,
    } = arguments;
    let all = choice
        .workloads()
        .into_iter()
        .map(|workload| workload.name().to_owned());
    let workloads: Vec<String> = match asked.iter().any(|asked| asked == "all") {
        true => all.collect(),
        false => asked.clone(),
    };
    let folder = choice.folder()?;
    // All plans are validated before the first run, so that a wrong name is reported early.
    for workload in workloads.iter().chain(&asked).filter(|name| *name != "all") {
        choice.plan(workload, seed, folder.clone())?;
    }
    let next = |number: u64| {
        let workload = &workloads[number as usize % workloads.len()];
        let own = folder.join(format!("{number:04}-{workload}"));
        // All workloads of a round share one seed, which makes consecutive runs cycle through all faults.
        choice.plan(workload, seed + number / workloads.len() as u64, own)
    };
    let log_summary = |summary: &Summary| drop(writeln!(io::stderr(), "{summary}\n"));
    let soaked = jepsen_style_tests::soak::soak(Duration::from_secs(minutes * 60), next, log_summary).await?;
    let line = serde_json::to_string(&soaked)?;
    std::fs::write(folder.join("soak.json"), &line)?;
    match choice.json {
        true => println!("{line}"),
        false => println!("{soaked}"),
    }
    Ok(exit_code(soaked.verdict))
}

fn print_summary(summary: &Summary, json: bool) -> Result<ExitCode, AnyError> {
    match json {
        true => println!("{}", serde_json::to_string(summary)?),
        false => println!("{summary}"),
    }
    Ok(exit_code(Some(summary.verdict)))
}

fn exit_code(verdict: Option<Verdict>) -> ExitCode {
    match verdict {
        Some(Verdict::Valid) => ExitCode::SUCCESS,
        Some(Verdict::Unknown | Verdict::Invalid) | None => ExitCode::FAILURE,
    }
}
