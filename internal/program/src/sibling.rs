//! Finds the programs that are installed beside this one.

use std::io;
use std::process::Command;

use thiserror::Error;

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
    /// The program behind `unanimo conform`.
    pub const CONFORM: Self = Self::new("unanimo-conform", "unanimo-conform");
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
