//! Drills on a cluster with the banks of `examples/bank-transfer`: a disk that fails, a cluster that is lost
//! or restored, a rolling restart, and the alerts that faults raise.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

mod fail_stop;
mod lost_cluster;
mod monitoring;
mod restored_cluster;
mod rolling_restart;
mod shared_journals;

/// The executable of the coordinators and the banks.
const PROGRAM: &str = env!("CARGO_BIN_EXE_jepsen-style-tests");
