//! The coordinator of Unanimo: runs transactions, and replicates every decision before it leaves the leader.
//!
//! * `service` translates between gRPC messages and the driver.
//! * `driver` runs transactions on the leader; a new leader takes over its predecessor's transactions.
//! * `raft` replicates the decision table: openraft on our journal and tables. Only this folder names
//!   openraft.
//! * `cluster` forms a cluster of new nodes, adds nodes, and refuses nodes that have lost their data.
//! * `node` assembles these parts, starts them and shuts them down gracefully; `config` is the file that
//!   describes a node.
//! * `commands` has the commands of an operator, and `audit_log` writes them to the log.
//! * `metrics` has the names and meanings of all metrics.
//! * `page` shows a cluster in a browser.
//! * `process` has the runtime, the signals, the log and the spans of a program.
//!
//! The `unanimo` binary is a thin shell around [`run_from`], [`ClusterOperator`] and [`Operator`].

mod audit_log;
mod cluster;
mod commands;
mod config;
mod driver;
mod ids;
mod metrics;
#[doc(hidden)]
pub mod mutants;
mod node;
mod page;
mod process;
mod raft;
mod readiness;
mod service;

pub use cluster::{BootstrapError, PeerError};
pub use commands::{
    ANY_NODE, BackupError, CertCommand, CertError, ClusterCondition, ClusterOperator, ClusterStatus,
    ConfigCommand, Explanation, MessagesCommand, MessagesError, Operator, OperatorError, RecoveryCommand,
    TransactionList, TransactionQuery, duration, follow_revocations,
};
pub use config::{Config, ConfigError, LimitsConfig, RaftConfig, RetentionConfig, TlsConfig};
pub use ids::{IdSource, RandomIds};
pub use node::{
    ExportError, IncomingConnections, Parts, RunError, export_metrics, run, run_from, run_with,
    watch_exporter,
};
pub use page::{LocalPage, PageError};
pub use process::{
    LOG_FILTER, LogFormat, LogLines, LogOutput, ReloadSignal, SpanExport, log_to, runtime, server_signals,
    until_terminated,
};
#[cfg(feature = "simulation")]
pub use raft::seed_raft;
pub use raft::{DiskExecutor, NodeId, StartError};

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The abbreviated hash of the commit that this program was built from. Empty if the build did not find it.
pub const COMMIT: &str = env!("UNANIMO_COMMIT");
/// Version and commit as text.
pub const VERSION_AND_COMMIT: &str = env!("UNANIMO_VERSION");
