//! The conformance kit, which checks an SDK against the contract in `docs/reference/tickets.md`.
//!
//! The kit knows no language. It starts a coordinator, agents and a test service that is written with the SDK, plays the
//! initiator and a downstream service, and audits the database. It shares no code with the programs that it judges, so a
//! mistake in one of their encoders cannot hide here.
//!
//! With `--participant` it checks an implementation of the gRPC service `Participant` instead. Only that
//! part uses the project's generated messages.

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
mod participant;
mod process;
mod rig;
mod runner;
mod transaction;

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Parser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::rig::{Database, Rig};
use crate::runner::{Case, Subject};

type Result<T = ()> = std::result::Result<T, Box<dyn Error>>;

/// How long the kit waits for anything that should happen at once. It is generous, because a wait ends with its event.
const PATIENCE: Duration = Duration::from_secs(40);

/// Check an SDK against its contract: drive its test service through faults and traps, and audit the database
#[derive(Parser)]
#[command(name = "unanimo conform", bin_name = "unanimo conform", version)]
struct Arguments {
    /// A database for tests, as postgres://user:password@host:port/name or mysql://…
    #[arg(long, value_name = "URL", required_unless_present_any = ["list", "participant"])]
    database: Option<String>,
    /// Check a participant that implements the gRPC endpoints by itself, instead of an SDK
    #[arg(long, conflicts_with = "database")]
    participant: bool,
    /// Run only these cases
    #[arg(long, value_name = "CASE,…", value_delimiter = ',')]
    only: Vec<String>,
    /// Print the cases with their rules, and run none
    #[arg(long)]
    list: bool,
    /// The command that starts the test service, or the test participant
    #[arg(last = true, required_unless_present = "list")]
    command: Vec<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let arguments = Arguments::try_parse().unwrap_or_else(|error| without_secrets(error).exit());
    let command = arguments.command.clone();
    let failures = if arguments.participant {
        conform(&arguments, participant::CASES, async |folder| {
            participant::Peer::new(command, folder).await
        })
        .await
    } else {
        let url = arguments.database.as_deref().unwrap_or_default();
        conform(&arguments, cases::CASES, async |folder| {
            Rig::new(Database::connect(url).await?, command, folder)
        })
        .await
    };
    match failures {
        Ok(0) => ExitCode::SUCCESS,
        Ok(_) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {}", describe(&*error));
            ExitCode::from(2)
        }
    }
}

/// Hides an unexpected argument unless it is the name of an option, because it may be a URL with a password.
fn without_secrets(mut error: clap::Error) -> clap::Error {
    let is_option = |given: &ContextValue| {
        let given = given.to_string();
        given.starts_with('-') && given.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    if error.kind() == ErrorKind::UnknownArgument
        && !error.get(ContextKind::InvalidArg).is_some_and(is_option)
    {
        error.insert(ContextKind::InvalidArg, ContextValue::String("…".to_owned()));
        error.remove(ContextKind::Suggested);
    }
    error
}

/// Lists or runs the selected cases, and returns the number of those that have failed.
async fn conform<S: Subject>(
    arguments: &Arguments,
    cases: &[Case<S>],
    create: impl AsyncFnOnce(&Path) -> Result<S>,
) -> Result<usize> {
    let only = &arguments.only;
    for name in only {
        ensure!(
            cases.iter().any(|case| case.name == name),
            "there is no case `{name}`: --list prints them"
        );
    }
    let is_selected =
        |case: &&Case<S>| only.is_empty() || case.is_audit || only.iter().any(|name| name == case.name);
    let cases: Vec<_> = cases.iter().filter(is_selected).collect();
    if arguments.list {
        for case in cases {
            println!("{:<18} {}", case.name, case.rule);
        }
        return Ok(0);
    }
    runner::run(&cases, create).await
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
