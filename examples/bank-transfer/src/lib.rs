//! Transfers between two banks, each applied at both or at neither, while processes are killed.
//!
//! One command starts three coordinators and two banks as separate processes, runs transfers from a CSV file,
//! kills the leader and a bank under load, and audits the result: see the README beside this crate.
//!
//! # What to copy
//!
//! [`Bank`] is the part that a service team writes: a
//! [`ResourceManager`](unanimo_participant::ResourceManager) over its own accounts, with holds for transfers
//! and locks for audits. [`bank_process`] serves it together with the participant library. [`load`] is the
//! application's part: it submits a transaction and gets a definite outcome.
//!
//! # The steps of a run
//!
//! [`run`](run()) shows the sequence. [`input`] and [`generate`](mod@generate) provide transfers, [`cluster`]
//! runs the processes, [`faults`] kills them on a [`schedule`] or [`tls_change`] changes their TLS setup,
//! [`observer`] polls their status, [`load`] submits transfers, [`alerts`] checks that no alert fires,
//! [`auditor`] audits during the run and [`audit`](mod@audit) after it, and [`report`] prints the result.
//! [`follow_runbook`] runs the same load and audit while it follows the operators' manual.

pub mod database;
pub mod operation;
pub mod report;

mod account;
mod amount;
mod arguments;
mod banks;
mod checks;
mod command;
mod harness;
mod plural;
mod run;
mod runbook;
mod table;
mod workload;

pub use account::{ACCOUNTS_PER_BANK, AccountError, AccountId, BankName, HOT_ACCOUNT, opening_balances};
pub use amount::{AmountError, Cents};
pub use banks::bank::Bank;
pub use banks::bank_error::BankError;
pub use banks::bank_files::{BankFiles, BankFilesError};
pub use banks::bank_process;
pub use banks::bank_request::{BankRequest, Redo};
pub use banks::books::{MAX_PAGE, Totals};
pub use banks::decision_log::DecisionLog;
pub use banks::holds::Refusal;
pub use banks::service::BankService;
pub use checks::audit;
pub use checks::evidence::{EvidenceError, collect as collect_evidence};
pub use checks::in_doubt::InDoubtSummary;
pub use command::command;
pub use harness::{alerts, cluster, faults, observer, schedule, tls_change};
pub use operation::Operation;
pub use run::{Options, Problem, RunError, run};
pub use runbook::{RunbookOptions, follow_runbook};
pub use workload::application::Application;
pub use workload::input::Transfer;
pub use workload::{auditor, distribution, generate, input, load, progress};

/// The messages and the service of `proto/bank.proto`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod wire {
    tonic::include_proto!("bank.v1");
}

/// The encoded descriptor of `bank.proto`, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/bank.descriptors.bin"));
