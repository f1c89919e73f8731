//! Transfers between two banks, each applied at both or at neither, while processes are killed.
//!
//! One command starts three coordinators and two banks as separate processes, runs transfers from a CSV file, kills the leader
//! and a bank under load, and audits the result: see the README beside this crate.
//!
//! # What to copy
//!
//! [`Bank`] is the part that a service team writes: a [`ResourceManager`](unanimo_participant::ResourceManager) over its own
//! accounts, with holds for transfers and locks for audits. [`bank_process`] serves it together with the participant library.
//! [`load`] is the application's part: it submits a transaction and gets a definite outcome.
//!
//! # How a run goes
//!
//! [`run`](run()) shows the sequence. [`input`] and [`generate`](mod@generate) provide transfers, [`cluster`] runs the
//! processes, [`faults`] kills them by a [`schedule`] or [`tls_change`] changes their TLS setup, [`observer`] polls their
//! status, [`load`] submits transfers, [`alerts`] watches them, [`auditor`] audits during the run and [`audit`](mod@audit) after it, and
//! [`report`] prints the result. [`follow_runbook`] has the same load and audit, and follows the operators' manual.

pub mod alerts;
pub mod audit;
pub mod auditor;
pub mod bank_process;
pub mod cluster;
pub mod database;
pub mod distribution;
pub mod faults;
pub mod generate;
pub mod input;
pub mod load;
pub mod observer;
pub mod operation;
pub mod progress;
mod promise_log;
pub mod report;
pub mod schedule;
pub mod tls_change;

mod account;
mod amount;
mod application;
mod arguments;
mod audit_evidence;
mod audit_locks;
mod bank;
mod bank_error;
mod bank_files;
mod bank_request;
mod books;
mod certificates;
mod command;
mod decision_log;
mod evidence;
mod holds;
mod in_doubt;
mod mariadb_bank;
mod postgres_bank;
mod resource_manager;
mod run;
mod runbook;
mod service;
mod sums;
mod table;
mod violation;

pub use account::{ACCOUNTS_PER_BANK, AccountError, AccountId, BankName, HOT_ACCOUNT, opening_balances};
pub use amount::{AmountError, Cents};
pub use application::Application;
pub use bank::Bank;
pub use bank_error::BankError;
pub use bank_files::{BankFiles, BankFilesError};
pub use bank_request::{BankRequest, Redo};
pub use books::{MAX_PAGE, Totals};
pub use command::command;
pub use decision_log::DecisionLog;
pub use evidence::EvidenceError;
pub use holds::Refusal;
pub use in_doubt::InDoubtSummary;
pub use input::Transfer;
pub use operation::Operation;
pub use run::{Options, Problem, RunError, run};
pub use runbook::{RunbookOptions, follow_runbook};
pub use service::BankService;

/// The messages and the service of `proto/bank.proto`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod wire {
    tonic::include_proto!("bank.v1");
}

/// The encoded descriptor of `bank.proto`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/bank.descriptors.bin"));
