//! The cost of transactions, compared with the same changes without them. This crate is internal: the README
//! beside it explains its program, `bench`.
//!
//! Each measurement has a testbed of its own: the harness's `cluster` of coordinators, and the banks of
//! `bank-transfer`, to which `bank` adds plain calls. `load` makes payments in alternating modes: as plain
//! calls to the banks, and as transactions. `figures` computes the throughput, latency and resource usage of
//! each mode. Figures are reported only if the balances add up at the end. [`loads`] builds on these to measure
//! contention, overload, a dead participant and delayed links.

mod bank;
mod cluster;
mod figures;
mod load;
mod ratio;
mod system;

pub mod http_cost;
pub mod loads;
pub mod program_comparison;
pub mod retention_cost;
pub mod single_point;

pub use bank::serving::{BankArguments, serve as serve_bank};
pub use bank::settings::{AdapterSettings, BankKind, Storage};
pub use cluster::coordinator::serve as serve_coordinator;
pub use cluster::world::{ClusterSettings, MAX_MEMBERS, Size};
pub use figures::{Cost, Figures, Latency, Turns};
pub use load::{Pace, PaymentMode};
pub use ratio::Ratio;
pub use system::disk::{DataFolderError, folder_on_disk};

/// The name of the cluster.
const CLUSTER: &str = "bench";

/// The messages and services of `proto/bench.proto`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
mod wire {
    tonic::include_proto!("bench.v1");
}
