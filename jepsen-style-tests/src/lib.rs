//! Fault-injection tests in the style of Jepsen: real processes, histories, and checkers.
//!
//! A run starts a cluster of real processes ([`cluster`]), runs clients ([`workload`]) while faults are
//! injected ([`nemesis`]), and records the clients' operations ([`history`]). Afterwards it collects the
//! processes' files and answers ([`evidence`]), runs the checkers ([`checker`]), and writes a report
//! ([`report`]).
//!
//! Apart from that, [`runbook`] follows the operators' manual while the banks of `examples/bank-transfer` are
//! under load.
//!
//! # What a verdict means
//!
//! *Valid*: every checker had complete evidence and found no violation. *Invalid*: a checker found a
//! violation. *Unknown*: evidence is missing. It never counts as a pass, nor does a run in which a planned
//! fault had no effect.
//!
//! # Seeds
//!
//! All random choices come from one seed ([`random`]): the clients' operations and the schedule of faults.
//! Real processes are not deterministic, so a seed repeats the plan and not the outcome.

pub mod checker;
pub mod cluster;
pub mod evidence;
pub mod full_stack;
pub mod history;
pub mod late;
mod log_time;
pub mod machine;
mod member;
pub mod messages;
pub mod mutants;
pub mod nemesis;
pub mod network;
pub mod random;
pub mod report;
pub mod run;
pub mod runbook;
pub mod soak;
pub mod store;
pub mod workload;

/// The generated protobuf types of the store's gRPC service.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod wire {
    tonic::include_proto!("store.v1");
}

/// The generated messages of the store's tap, which records the calls it receives.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod tap {
    tonic::include_proto!("tap.v1");
}
