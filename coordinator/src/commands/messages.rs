//! `unanimo relay` and `unanimo messages`. The separate program `unanimo-messages` executes them, so that the
//! coordinator can be built without database and broker drivers.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use clap::{Args, Subcommand};
use thiserror::Error;

const PROGRAM: &str = "unanimo-messages";

/// The commands that are delegated to `unanimo-messages`.
#[derive(Clone, Debug, Subcommand)]
pub enum MessagesCommand {
    /// Send the messages of a service's outbox to its broker: see `unanimo relay --help`.
    #[command(disable_help_flag = true)]
    Relay(PassedArguments),
    /// List, explain, retry or drop dead letters: see `unanimo messages --help`.
    #[command(disable_help_flag = true)]
    Messages(PassedArguments),
}

/// The arguments for the other program.
#[derive(Args, Clone, Debug)]
pub struct PassedArguments {
    /// The arguments of the program unanimo-messages.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Why `unanimo-messages` could not be started.
#[derive(Debug, Error)]
pub enum MessagesError {
    /// The program is not installed.
    #[error(
        "the program {PROGRAM} is neither beside `unanimo` nor in PATH: build it with `cargo build --release -p {PROGRAM}-command`"
    )]
    Missing,
    /// The system cannot start the program.
    #[error("cannot run the program {PROGRAM}: {0}")]
    Failed(io::Error),
}

impl MessagesCommand {
    /// Replaces this process with `unanimo-messages`, which is beside this program or in PATH. Returns only
    /// if that fails. `allow_plain_text` is passed on to a relay.
    pub fn run(self, allow_plain_text: bool) -> MessagesError {
        let (command, PassedArguments { arguments }) = match self {
            Self::Relay(arguments) => (Some("relay"), arguments),
            Self::Messages(arguments) => (None, arguments),
        };
        let allowed = (command.is_some() && allow_plain_text).then_some("--allow-plain-text");
        let own = std::env::current_exe().ok();
        let beside = own.map(|own| own.with_file_name(PROGRAM));
        let program = beside.filter(|program| program.is_file());
        let program = program.unwrap_or_else(|| PROGRAM.into());
        let error = Command::new(program)
            .args(command)
            .args(allowed)
            .args(arguments)
            .exec();
        match error.kind() {
            io::ErrorKind::NotFound => MessagesError::Missing,
            _ => MessagesError::Failed(error),
        }
    }
}
