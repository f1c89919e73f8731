//! The commands that separate programs execute, so that the coordinator can be built without database and broker
//! drivers.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;

use clap::{Args, Subcommand};
use unanimo_program::{DelegationError, SiblingProgram};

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
