//! Operators' commands for running nodes and clusters, certificates, configurations and messages.

mod arguments;
mod cert;
mod cluster;
mod config;
mod messages;
mod operator;
mod recovery;
mod text;

pub use arguments::duration;
pub use cert::{CertCommand, CertError};
pub(crate) use cluster::ParticipantCache;
pub use cluster::{
    ClusterCondition, ClusterOperator, ClusterStatus, Explanation, TransactionList, TransactionQuery,
};
pub use config::ConfigCommand;
pub use messages::{MessagesCommand, MessagesError};
pub use operator::{Operator, OperatorError, follow_revocations};
pub use recovery::{BackupError, RecoveryCommand};

/// The first node of the sample configurations, to which commands go by default.
pub const ANY_NODE: &str = "127.0.0.1:7101";
