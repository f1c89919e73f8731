//! The coordinator of Unanimo, a two-phase-commit coordinator that runs as a Raft cluster.
//!
//! A coordinator asks the members of a transaction for their votes, decides, and tells them the decision.
//! Classic two-phase commit blocks when its one coordinator dies. Here three or five nodes replicate every
//! decision before it leaves the leader, so another node continues after an election.
//!
//! Most users need only the `unanimo` program, which this crate builds. A program can also run a node itself:
//!
//! ```no_run
//! use std::path::Path;
//!
//! use unanimo_coordinator::{Config, run, runtime, until_terminated};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let config = Config::load(Path::new("node1.toml"))?;
//!     runtime()?.block_on(async {
//!         run(config, until_terminated()?).await?;
//!         Ok(())
//!     })
//! }
//! ```
//!
//! [`run_with`] takes the disks, the network, the clock and the randomness as [`Parts`], so that a simulation
//! runs the same code. [`Operator`] sends the commands of `unanimo` to one node, and [`ClusterOperator`] to a
//! whole cluster.
//!
//! # What it promises
//!
//! * A decision is durable on a majority of the nodes before anybody hears of it, and never changes.
//! * Every node serves initiators and participants: a follower forwards to the leader what it cannot answer.
//! * An error says whether the call may have had an effect. An unknown outcome is never reported as an abort.
//! * After a failed write or a panic in one of its tasks, a node stops and [`run`] returns the reason. The
//!   process has to exit; the node recovers from its disk at the next start.
//!
//! # What it leaves out
//!
//! A cluster decides nothing without a majority of its nodes. It treats operations as opaque bytes, and does
//! not isolate transactions from each other: that is up to the participants. Applications submit transactions
//! with `unanimo-client`, and services take part with `unanimo-participant`. The rules of the protocol are in
//! `unanimo-core`; this crate gives them disks, connections and time.
//!
//! # Where things are
//!
//! A call passes through three layers, and each has a first page that explains it:
//!
//! | Module | Job |
//! |---|---|
//! | `service` | checks the caller, and translates between gRPC and the driver |
//! | `driver` | runs transactions on the leader, and takes them over after an election |
//! | `raft` | replicates the table of decisions; the only module that names openraft |
//!
//! Around them, `node` starts and stops these layers, and `cluster` brings a node into its cluster. `config`
//! reads the file that describes a node. `commands` has the commands of an operator, `page` shows a cluster
//! in a browser, and `metrics` has the names and meanings of all metrics. `process` has the runtime, the
//! signals, the log and the spans of a program.
//!
//! Comments cite the rules of the protocol as R1 to R14. `docs/internals/protocol.md` states them.

mod audit_log;
mod census;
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
    ConfigCommand, DelegatedCommand, Explanation, Operator, OperatorError, RecoveryCommand, TransactionList,
    TransactionQuery, follow_revocations,
};
pub use config::{Config, ConfigError, LimitsConfig, RaftConfig, RetentionConfig, TlsConfig};
pub use ids::{IdSource, RandomIds};
#[doc(hidden)]
pub use node::SyntheticNode;
pub use node::{DevError, DevNode, IncomingConnections, Parts, RunError, run, run_from, run_with};
pub use page::{LocalPage, PageError};
pub use process::SpanExport;
pub use raft::{DiskExecutor, NodeId, StartError};
pub use unanimo_program::{runtime, until_terminated};
