//! Operators' commands for running nodes and clusters, certificates, configurations and messages.

mod audit_text;
mod cert;
mod cluster;
mod config;
mod counts;
mod durations;
mod messages;
mod operator;
mod paths;
mod recovery;
mod revocations;
mod status_text;

pub use cert::{CertCommand, CertError};
pub(crate) use cluster::ParticipantCache;
pub use cluster::{
    ClusterCondition, ClusterOperator, ClusterStatus, Explanation, TransactionList, TransactionQuery,
};
pub use config::ConfigCommand;
pub use durations::duration;
pub use messages::{MessagesCommand, MessagesError};
pub use operator::{Operator, OperatorError};
pub use recovery::{BackupError, RecoveryCommand};
pub use revocations::follow_revocations;

/// The first node of the sample configurations, to which commands go by default.
pub const ANY_NODE: &str = "127.0.0.1:7101";
