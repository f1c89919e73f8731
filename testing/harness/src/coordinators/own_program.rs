//! The `main` of a program that runs its own executable as child processes, and the command lines of those
//! children.

use std::error::Error;
use std::fs;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;

use unanimo_coordinator::Config;
use unanimo_core::error_chain;
use unanimo_program::{LOG_FILTER, LogFormat, LogOutput, log_to, until_terminated};

/// The exit code after Ctrl-C, SIGTERM or SIGHUP.
const INTERRUPTED: u8 = 130;

type BoxError = Box<dyn Error + Send + Sync>;

/// The `main` of an example: runs as one of its child processes, or runs the whole demonstration in a new
/// folder.
///
/// `demonstrate` starts the processes with their data in that folder, and returns whether the example's final
/// audit passes. After an error or a failed audit the exit code is 1, and the folder is kept. A signal drops
/// the future of `demonstrate`, and that drop must end the processes.
pub async fn run_example<Role>(
    name: &str,
    role: Option<Role>,
    serve: impl AsyncFnOnce(Role) -> Result<(), BoxError>,
    demonstrate: impl AsyncFnOnce(&Path) -> Result<bool, BoxError>,
) -> ExitCode {
    let log = open_log(role.is_some());
    let result = match role {
        Some(role) => run_child(role, serve).await,
        None => run_parent(name, demonstrate).await,
    };
    result.unwrap_or_else(|error| {
        log.end_with(format_args!("{name}: {}", error_chain(&*error)));
        ExitCode::FAILURE
    })
}

async fn run_child<Role>(
    role: Role,
    serve: impl AsyncFnOnce(Role) -> Result<(), BoxError>,
) -> Result<ExitCode, BoxError> {
    exit_with_parent()?;
    serve(role).await?;
    Ok(ExitCode::SUCCESS)
}

async fn run_parent(
    name: &str,
    demonstrate: impl AsyncFnOnce(&Path) -> Result<bool, BoxError>,
) -> Result<ExitCode, BoxError> {
    // Installed before the run, so that a signal always ends the processes.
    let interrupted = until_terminated()?;
    let folder = tempfile::Builder::new().prefix(&format!("{name}-")).tempdir()?;
    let holds = tokio::select! {
        holds = demonstrate(folder.path()) => holds,
        () = interrupted => {
            let _ = writeln!(io::stderr(), "{name}: interrupted; all processes were stopped");
            return Ok(ExitCode::from(INTERRUPTED));
        }
    };
    if !matches!(holds, Ok(true)) {
        let kept = folder.keep();
        // If no process has started, the folder is empty and is removed.
        if fs::remove_dir(&kept).is_err() {
            let _ = writeln!(io::stderr(), "all data and logs are kept in {}", kept.display());
        }
    }
    Ok(match holds? {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

/// Runs a coordinator node with this configuration file, until the node fails.
pub async fn run_coordinator(config: &Path) -> Result<(), BoxError> {
    Ok(unanimo_coordinator::run(Config::load(config)?, std::future::pending()).await?)
}

/// Opens the log on standard error. A child process has the log filter of `unanimo`; its parent logs errors
/// only, because its standard error is a terminal. `RUST_LOG` overrides both.
pub fn open_log(is_child: bool) -> LogOutput {
    let log = LogOutput::open();
    let filter = if is_child { LOG_FILTER } else { "error" };
    log_to(log.lines(), LogFormat::Text, filter);
    log
}

/// Makes this process exit on EOF of its standard input, a pipe that the kernel closes when the parent exits.
pub fn exit_with_parent() -> io::Result<()> {
    let wait = || {
        let copied = io::copy(&mut io::stdin().lock(), &mut io::sink());
        tracing::info!(?copied, "parent exited; exiting");
        std::process::exit(0);
    };
    std::thread::Builder::new()
        .name("end-with-parent".to_owned())
        .spawn(wait)?;
    Ok(())
}

/// The arguments of a coordinator node with this configuration file.
pub fn coordinator_arguments(config: &Path) -> Vec<String> {
    ["coordinator", "--config", &config.display().to_string()]
        .map(str::to_owned)
        .to_vec()
}

/// The arguments of a participant. `subcommand` is the program's name for the participant, such as `bank`.
pub fn participant_arguments(
    subcommand: &str,
    name: &str,
    listen: &str,
    coordinators: &[String],
    data: &Path,
) -> Vec<String> {
    [
        subcommand,
        "--name",
        name,
        "--listen",
        listen,
        "--coordinators",
        &coordinators.join(","),
        "--data",
        &data.display().to_string(),
    ]
    .map(str::to_owned)
    .to_vec()
}
