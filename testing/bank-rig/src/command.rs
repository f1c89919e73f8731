//! The `bank-transfer` command: parses its arguments and runs the subcommand.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use tempfile::TempDir;
use unanimo_harness::{exit_with_parent, open_log};
use unanimo_program::{export_metrics, until_terminated, watch_exporter};

use crate::arguments::{Arguments, Command, RunArguments};
use crate::banks::process::{self, BankArguments};
use crate::report::Report;
use crate::run::{Input, run};
use crate::workload::generate;
use crate::workload::load::Work;
use crate::workload::progress::Progress;
use crate::{BoxError, counted, input};

/// Maximum duration of the load during a TLS change. The load normally ends earlier, when the change is
/// complete; each step of the change has its own timeout.
const MAX_TLS_CHANGE_LOAD: Duration = Duration::from_secs(3600);
/// The exit code on bad input, the same as clap's for bad arguments.
const BAD_INPUT: u8 = 2;
/// The exit code of a process that Ctrl-C ended.
const INTERRUPTED: u8 = 130;

type AnyError = Box<dyn std::error::Error>;

/// The entry point.
#[tokio::main]
pub async fn main() -> ExitCode {
    let arguments = Arguments::read();
    let is_child = matches!(
        arguments.command,
        Some(Command::Coordinator { .. } | Command::Bank(_))
    );
    let log = open_log(is_child);
    let result = match arguments.command {
        None => transfer(arguments.run).await,
        Some(command) => run_subcommand(command).await,
    };
    result.unwrap_or_else(|error| {
        log.end_with(format_args!(
            "bank-transfer: {}",
            unanimo_core::error_chain(&*error)
        ));
        ExitCode::from(if error.is::<input::InputError>() {
            BAD_INPUT
        } else {
            1
        })
    })
}

async fn run_subcommand(command: Command) -> Result<ExitCode, AnyError> {
    match command {
        Command::Generate { transfers, seed } => {
            generate::write(&generate::generate(transfers, seed), io::stdout().lock())?;
        }
        Command::Coordinator { config } => {
            exit_with_parent()?;
            let config = unanimo_coordinator::Config::load(&config)?;
            unanimo_coordinator::run(config, until_terminated()?).await?;
        }
        Command::Bank(bank) => serve_bank(bank).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a bank until it receives SIGTERM or its parent exits.
pub async fn serve_bank(bank: BankArguments) -> Result<(), AnyError> {
    exit_with_parent()?;
    // The exporter starts first, because the participant registers its metrics with the recorder that
    // is installed when it starts.
    let mut exporter =
        match bank.metrics {
            Some(address) => Some(export_metrics(address).await.map_err(|error| {
                format!("cannot serve metrics on {address} (--metrics): {}", error.source)
            })?),
            None => None,
        };
    let terminated = until_terminated()?;
    tokio::select! {
        ended = process::run(bank, terminated) => ended.map_err(|error| error as AnyError)?,
        reason = watch_exporter(exporter.as_mut()) => return Err(reason.into()),
    }
    Ok(())
}

async fn transfer(arguments: RunArguments) -> Result<ExitCode, AnyError> {
    // Installs the signal handlers before the run starts, so that an interrupted run can end its processes.
    let interrupted = until_terminated()?;
    // Validates all transfers before any process starts.
    let (work, source, seed) = read_work(&arguments)?;
    let transfers = match &work {
        Work::Listed(transfers) => Some(transfers.len()),
        Work::Generated { .. } => None,
    };
    let folder = Folder::new(arguments.data.as_deref())?;
    let (data, progress) = (folder.path().to_owned(), Progress::new(transfers));
    let run = run(&arguments, Input { work, source, seed }, &data, &progress);
    conclude(run, interrupted, &progress, folder, arguments.json, io::stdout()).await
}

/// Waits for a report and prints it, unless a signal ends the run.
pub async fn conclude(
    run: impl Future<Output = Result<Report, BoxError>>,
    interrupted: impl Future<Output = ()>,
    progress: &Progress,
    folder: Folder,
    json: bool,
    output: impl Write,
) -> Result<ExitCode, AnyError> {
    // Dropping `run` ends the processes.
    let report = tokio::select! {
        report = run => report,
        () = interrupted => {
            progress.clear();
            let _ = writeln!(io::stderr(), "bank-transfer: interrupted; all processes were stopped");
            return Ok(ExitCode::from(INTERRUPTED));
        }
    };
    match report {
        Ok(report) => {
            let printed = print(&report, json, output);
            // Keeps the data of a failed audit even if printing the report fails.
            folder.finish(report.holds());
            printed?;
            Ok(if report.holds() {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            })
        }
        Err(error) => {
            folder.finish(false);
            Err(error)
        }
    }
}

/// The transfers, a description of their source, and the seed of generated ones.
fn read_work(arguments: &RunArguments) -> Result<(Work, String, Option<u64>), input::InputError> {
    let seed = arguments.seed;
    match (&arguments.input, arguments.transfers, arguments.seconds) {
        (Some(file), _, _) => {
            let transfers = input::read_file(file)?;
            Ok((Work::Listed(transfers), file.display().to_string(), None))
        }
        (None, Some(count), _) => {
            let subject = counted(count, "transfer is", "transfers are");
            let _ = writeln!(io::stderr(), "{subject} generated with --seed {seed}");
            let transfers = generate::generate(count, seed);
            Ok((Work::Listed(transfers), format!("{count} generated"), Some(seed)))
        }
        (None, None, Some(seconds)) => {
            let _ = writeln!(
                io::stderr(),
                "transfers are generated with --seed {seed} for {seconds} s"
            );
            let duration = Duration::from_secs(seconds as u64);
            let work = Work::Generated { seed, duration };
            Ok((work, format!("generated for {seconds} s"), Some(seed)))
        }
        (None, None, None) if arguments.tls_change.is_some() => {
            let duration = MAX_TLS_CHANGE_LOAD;
            let work = Work::Generated { seed, duration };
            Ok((work, "generated until TLS was changed".to_owned(), Some(seed)))
        }
        (None, None, None) => {
            let transfers = input::read(generate::SAMPLE.as_bytes(), generate::SAMPLE_NAME)?;
            Ok((Work::Listed(transfers), generate::SAMPLE_NAME.to_owned(), None))
        }
    }
}

fn print(report: &Report, json: bool, mut output: impl Write) -> Result<(), AnyError> {
    if json {
        writeln!(output, "{}", serde_json::to_string(report)?)?;
    } else {
        writeln!(output, "{report}")?;
    }
    Ok(())
}

/// The data folder of a run.
pub enum Folder {
    /// Given with `--data`; never removed.
    Named(PathBuf),
    /// Removed after a successful or interrupted run.
    Temporary(TempDir),
}

impl Folder {
    /// Uses this folder, which must be new or empty, or else creates a temporary one.
    pub fn new(named: Option<&Path>) -> Result<Self, AnyError> {
        let Some(named) = named else {
            return Ok(Self::Temporary(
                tempfile::Builder::new().prefix("bank-transfer-").tempdir()?,
            ));
        };
        let folder = named.display();
        let unusable = |error: io::Error| format!("cannot use the data folder {folder} (--data): {error}");
        fs::create_dir_all(named).map_err(unusable)?;
        if fs::read_dir(named).map_err(unusable)?.next().is_some() {
            return Err(format!("the data folder {folder} (--data) is not empty; name a new one").into());
        }
        // Canonical, because the processes may have a different working directory.
        Ok(Self::Named(named.canonicalize().map_err(unusable)?))
    }

    /// Where the folder is.
    pub fn path(&self) -> &Path {
        match self {
            Self::Named(path) => path,
            Self::Temporary(folder) => folder.path(),
        }
    }

    fn finish(self, has_passed: bool) {
        let kept = match self {
            Self::Temporary(_) if has_passed => return,
            Self::Temporary(folder) => folder.keep(),
            Self::Named(path) => path,
        };
        let _ = writeln!(
            io::stderr(),
            "the data of all processes is kept in {}",
            kept.display()
        );
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;
    use crate::report::tests::failed_report;

    #[tokio::test]
    async fn the_data_of_a_failed_audit_is_kept_if_printing_fails() {
        let parent = TempDir::new().unwrap();
        let folder = Folder::Temporary(TempDir::new_in(parent.path()).unwrap());
        let data = folder.path().to_owned();
        let (run, progress) = (ready(Ok(failed_report())), Progress::hidden(0));
        let full_output = io::Cursor::new([0_u8; 0]);
        let ended = conclude(run, pending(), &progress, folder, false, full_output).await;
        assert!(ended.unwrap_err().is::<io::Error>());
        assert!(data.exists());
    }
}
