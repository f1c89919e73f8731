//! What the `unanimo` program does besides running a node. This code runs on the operator's machine.
//!
//! [`operator`] calls the admin service of one node. [`cluster`] finds all nodes from the address of any one,
//! and combines their answers, as for `status` and `why`. [`cert`], [`config`] and most of [`recovery`] work
//! on local files, and need no running node.
//!
//! A command returns its output as text, and the program prints it.

mod cert;
mod cluster;
mod config;
mod delegated;
mod operator;
mod participant_state;
mod recovery;
mod text;

pub use cert::{CertCommand, CertError};
pub use cluster::{
    ClusterCondition, ClusterOperator, ClusterStatus, Explanation, TransactionList, TransactionQuery,
};
pub(crate) use cluster::{Overview, ParticipantCache, SharedChannels};
pub use config::ConfigCommand;
pub use delegated::DelegatedCommand;
pub use operator::{Operator, OperatorError, follow_revocations};
pub use recovery::{BackupError, RecoveryCommand};
pub(crate) use text::audit_object;

/// The first node of the sample configurations, to which commands go by default.
pub const ANY_NODE: &str = "127.0.0.1:7101";
