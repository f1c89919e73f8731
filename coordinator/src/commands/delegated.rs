//! The commands that separate programs execute, so that the coordinator can be built without database and broker
//! drivers.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use clap::{Args, Subcommand};
use thiserror::Error;

/// The commands that are delegated to other programs.
#[derive(Clone, Debug, Subcommand)]
pub enum DelegatedCommand {
    /// Send the messages of a service's outbox to its broker: see `unanimo relay --help`.
    #[command(disable_help_flag = true)]
    Relay(PassedArguments),
    /// List, explain, retry or drop dead letters: see `unanimo messages --help`.
    #[command(disable_help_flag = true)]
    Messages(PassedArguments),
    /// Be the participant of a database, for services in other languages: see `unanimo agent --help`.
    #[command(disable_help_flag = true)]
    Agent(PassedArguments),
    /// Check an SDK against its contract: see `unanimo conform --help`.
    #[command(disable_help_flag = true)]
    Conform(PassedArguments),
}

/// The arguments for the other program.
#[derive(Args, Clone, Debug)]
pub struct PassedArguments {
    /// The arguments of the other program.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Why the other program could not be started.
#[derive(Debug, Error)]
pub enum DelegationError {
    /// The program is not installed.
    #[error(
        "the program {0} is neither beside `unanimo` nor in PATH: build it with `cargo build --release -p {1}`"
    )]
    Missing(&'static str, &'static str),
    /// The system cannot start the program.
    #[error("cannot run the program {0}: {1}")]
    Failed(&'static str, io::Error),
}

/// A program that is installed with `unanimo`.
#[derive(Clone, Copy, Debug)]
pub struct SiblingProgram {
    name: &'static str,
    package: &'static str,
}

impl SiblingProgram {
    /// The program behind `unanimo agent`.
    pub const AGENT: Self = Self::new("unanimo-agent", "unanimo-agent");
    const CONFORM: Self = Self::new("unanimo-conform", "unanimo-conform");
    /// The program behind `unanimo relay`.
    pub const MESSAGES: Self = Self::new("unanimo-messages", "unanimo-messages-command");

    const fn new(name: &'static str, package: &'static str) -> Self {
        Self { name, package }
    }

    /// A command for the program beside this one, or else in PATH.
    pub fn command(self) -> Command {
        let own = std::env::current_exe().ok();
        let beside = own.map(|own| own.with_file_name(self.name));
        let program = beside.filter(|program| program.is_file());
        Command::new(program.unwrap_or_else(|| self.name.into()))
    }

    /// Explains why the command has not started.
    pub fn explain(self, error: io::Error) -> DelegationError {
        match error.kind() {
            io::ErrorKind::NotFound => DelegationError::Missing(self.name, self.package),
            _ => DelegationError::Failed(self.name, error),
        }
    }
}

impl DelegatedCommand {
    /// Replaces this process with the other program. Returns only if that fails. `allow_plain_text` is passed
    /// on to a relay or an agent.
    pub fn run(self, allow_plain_text: bool) -> DelegationError {
        let (program, command, PassedArguments { arguments }) = match self {
            Self::Relay(arguments) => (SiblingProgram::MESSAGES, Some("relay"), arguments),
            Self::Messages(arguments) => (SiblingProgram::MESSAGES, None, arguments),
            Self::Agent(arguments) => (SiblingProgram::AGENT, None, arguments),
            Self::Conform(arguments) => (SiblingProgram::CONFORM, None, arguments),
        };
        let allowed = (command.is_some() && allow_plain_text).then_some("--allow-plain-text");
        let variable = allow_plain_text.then_some(("UNANIMO_ALLOW_PLAIN_TEXT", "true"));
        program.explain(
            program
                .command()
                .args(command)
                .args(allowed)
                .args(arguments)
                .envs(variable)
                .exec(),
        )
    }
}
