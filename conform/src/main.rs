//! The conformance kit, which checks an SDK against the contract in `docs/reference/tickets.md`.
//!
//! The kit knows no language. It starts a coordinator, agents and a test service that is written with the SDK, plays the
//! initiator and a downstream service, and audits the database. It shares no code with the programs that it judges, so a
//! mistake in one of their encoders cannot hide here.

/// Fails the case with a formatted message unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err(format!($($message)+).into());
        }
    };
}

mod cases;
mod headers;
mod http;
mod rig;
mod transaction;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::builder::PossibleValuesParser;
use tokio::signal::unix::{SignalKind, signal};

use crate::cases::{CASES, Case, NOTHING_LEFT};
use crate::rig::{Database, Rig};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// How long the kit waits for anything that should happen at once. It is generous, because a wait ends with its event.
const PATIENCE: Duration = Duration::from_secs(40);

/// Check an SDK against its contract: drive its test service through faults and traps, and audit the database
#[derive(Parser)]
#[command(name = "unanimo conform", bin_name = "unanimo conform", version)]
struct Arguments {
    /// A database for tests, as postgres://user:password@host:port/name or mysql://…
    #[arg(long, value_name = "URL", required_unless_present = "list")]
    database: Option<String>,
    /// Run only these cases
    #[arg(long, value_name = "CASE,…", value_delimiter = ',', hide_possible_values = true,
          value_parser = PossibleValuesParser::new(CASES.iter().chain([&NOTHING_LEFT]).map(|case| case.name)))]
    only: Vec<String>,
    /// Print the cases with their rules, and run none
    #[arg(long, exclusive = true)]
    list: bool,
    /// The command that starts the test service
    #[arg(last = true, required_unless_present = "list")]
    command: Vec<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Some(url) = &arguments.database else {
        for case in CASES.iter().chain([&NOTHING_LEFT]) {
            println!("{:<18} {}", case.name, case.rule);
        }
        return ExitCode::SUCCESS;
    };
    match conform(url, &arguments).await {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {}", describe(&*error));
            ExitCode::from(2)
        }
    }
}

/// Returns the number of failed cases. Whatever happens, no process and no prepared transaction of the run remains.
async fn conform(url: &str, arguments: &Arguments) -> Result<usize> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let database = Database::connect(url).await?;
    let folder = tempfile::Builder::new().prefix("unanimo-conform-").tempdir()?;
    let mut rig = Rig::new(database, arguments.command.clone(), folder.path())?;
    let failures = tokio::select! {
        failures = run_cases(&mut rig, &arguments.only) => failures,
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
        _ = hangup.recv() => Err("the terminal has closed".into()),
    };
    if let Err(error) = rig.shut_down().await {
        eprintln!("error: cleaning up failed: {}", describe(&*error));
    }
    if !matches!(failures, Ok(0)) {
        keep_logs(&folder.keep());
    }
    failures
}

fn keep_logs(folder: &Path) {
    // The node's data is preallocated, and of no use without the node.
    let _ = std::fs::remove_dir_all(folder.join(rig::NODE_DATA));
    eprintln!(
        "The logs of the service, the agents and the node are in {}",
        folder.display()
    );
}

async fn run_cases(rig: &mut Rig, only: &[String]) -> Result<usize> {
    let start = Instant::now();
    let mut verdicts = Vec::new();
    for case in CASES {
        if only.is_empty() || only.iter().any(|name| name == case.name) {
            rig.start_missing().await?;
            verdicts.push(run_case(rig, case).await?);
        }
    }
    verdicts.push(run_case(rig, &NOTHING_LEFT).await?);
    let failures = verdicts.iter().filter(|holds| !**holds).count();
    let seconds = start.elapsed().as_secs();
    println!(
        "{} passed, {failures} failed, in {seconds} s",
        verdicts.len() - failures
    );
    Ok(failures)
}

/// Prints the case's line, and returns whether its rule holds.
async fn run_case(rig: &mut Rig, case: &Case) -> Result<bool> {
    let start = Instant::now();
    match (case.run)(rig).await {
        Ok(()) => {
            println!("ok    {:<18} {:.1} s", case.name, start.elapsed().as_secs_f64());
            Ok(true)
        }
        Err(error) => {
            println!(
                "FAIL  {:<18} {} Found: {}",
                case.name,
                case.rule,
                describe(&*error).replace('\n', " ")
            );
            rig.discard_tickets().await?;
            Ok(false)
        }
    }
}

fn describe(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// Repeats a check until it passes. After `patience` it returns the last failure.
async fn poll<T>(patience: Duration, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match check().await {
            Ok(value) => return Ok(value),
            Err(error) if start.elapsed() > patience => {
                return Err(format!("after {} s, {}", patience.as_secs(), describe(&*error)).into());
            }
            // Long waits poll rarely, so that they leave the processor to what they wait for.
            Err(_) => {
                tokio::time::sleep(
                    (start.elapsed() / 8).clamp(Duration::from_millis(10), Duration::from_millis(500)),
                )
                .await
            }
        }
    }
}

/// Returns a name that no other run on the same server uses.
fn random_id() -> String {
    hex::encode(rand::random::<[u8; 6]>())
}
