//! The names of a run's processes.

use std::fmt;

use reference_bank::BankName;

/// One of the processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// A coordinator node, by its id.
    Coordinator(u64),
    /// A process of a bank, numbered from 1. Only a bank with its journal in its database has several.
    Bank(BankName, u16),
    /// The database server of a bank.
    Database(BankName),
}

impl Role {
    /// The first process of a bank.
    pub const fn bank(bank: BankName) -> Self {
        Self::Bank(bank, 1)
    }

    /// The bank that the process serves. None for a node or a database server.
    pub fn serves(self) -> Option<BankName> {
        match self {
            Self::Coordinator(_) | Self::Database(_) => None,
            Self::Bank(bank, _) => Some(bank),
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node) => write!(f, "coordinator-{node}"),
            Self::Bank(bank, 1) => write!(f, "{bank}"),
            Self::Bank(bank, number) => write!(f, "{bank}-{number}"),
            Self::Database(bank) => write!(f, "the database of {bank}"),
        }
    }
}
