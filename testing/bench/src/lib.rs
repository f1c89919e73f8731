//! The cost of transactions, compared with the same changes without them. This crate is internal: the README
//! beside it explains its program, `bench`.
//!
//! For every measured point (a combination of load and cluster size), the module `world` starts coordinators
//! and banks as separate processes. `load` makes payments in alternating modes: as plain calls to the banks,
//! and as transactions. `figures` computes the throughput, latency and resource usage of each mode. Figures
//! are reported only if the balances add up at the end. `loads` builds on these to measure contention, overload, a
//! dead participant and delayed links.

mod bank;
mod cluster;
mod databases;
mod experiments;
mod figures;
mod floor;
mod load;
mod ratio;
mod report;
mod run;
mod summary;
mod system;

pub mod http_cost;
pub mod loads;
pub mod program_comparison;
pub mod retention_cost;
pub mod single_point;

pub use bank::{BankConfig, ServingError, serve as serve_bank};
pub use cluster::coordinator::{CoordinatorError, serve as serve_coordinator};
pub use cluster::testbed::TestbedError;
pub use cluster::world::{ClusterSettings, MAX_MEMBERS, Size};
pub use databases::{AdapterSettings, BankKind, DatabaseUrl, Storage};
pub use experiments::interleaving::MembersTurn;
pub use experiments::leader_kill::{Kill, LeaderKills};
pub use experiments::point::{Point, PointResult, Turns};
pub use experiments::single_transaction::SingleTransactionTurn;
pub use experiments::tls_cost::TlsCost;
pub use figures::{Cost, Figures, Latency};
pub use floor::Floor;
pub use load::{Pace, PaymentMode};
pub use ratio::Ratio;
pub use run::{Plan, Results, RunError, run};
pub use summary::Summary;
pub use system::disk::{DataFolderError, folder_on_disk};

/// The messages and services of `proto/bench.proto`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
mod wire {
    tonic::include_proto!("bench.v1");
}
