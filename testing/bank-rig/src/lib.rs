//! Runs the banks of `examples/bank-transfer` under faults. This crate is internal: the fault tests and the
//! benchmark use its library, and users only its program, `bank-transfer`.
//!
//! [`run`] shows the sequence. [`input`] reads transfers from a file, or [`workload`] generates them.
//! [`cluster`] starts three coordinators and two [`banks`] as processes of this executable, and kills them on
//! a schedule while the workload submits the transfers. Then [`checks`] collects the records of all processes
//! and audits them, and [`report`] prints the result.
//!
//! The crate is on the path of a new user's first command, so it depends on no message broker and not on
//! `jepsen-style-tests`. The drills that follow the operators' manual are there, and use this library.

mod arguments;
pub mod banks;
pub mod checks;
pub mod cluster;
pub mod command;
pub mod input;
pub mod quantiles;
pub mod report;
pub mod run;
pub mod workload;

use std::fmt::Display;

/// The name of the cluster.
pub const CLUSTER: &str = "bank-transfer";

/// Why a run or a process failed. Nothing handles such an error: the program prints it, and exits.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A count with the singular or the plural: "1 row", "2 rows".
fn counted<N: Display + PartialEq + From<u8>>(count: N, singular: &str, plural: &str) -> String {
    let noun = if count == N::from(1) { singular } else { plural };
    format!("{count} {noun}")
}
