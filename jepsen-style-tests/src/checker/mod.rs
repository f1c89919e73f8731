//! Checks a run, using only its history and the evidence collected afterwards.
//!
//! Each [`Checker`] looks for one kind of violation, and touches no process, so the folder of an old run can
//! be checked again. The checkers are grouped by subject: `outcomes` (decisions and answers), `effects` (the
//! participants' data), `failures` (how processes respond to faults) and `liveness` (progress). A checker
//! that lacks evidence says so through `needs`, and the verdict is then unknown instead of valid.
//!
//! # Conventions for the names and evidence of faults
//!
//! A fault's name consists of words joined by `-`. The checkers classify a fault by these words:
//!
//! | Word in the name | Effect of the fault | Consequence for the checkers |
//! |---|---|---|
//! | `clock`, `drift`, `monotonic` | It changed clocks of processes. | Times from those clocks are not compared. |
//! | `replay`, `late`, `hold` | It delayed or replayed messages. | A process may refuse such messages. |
//! | `restore`, `stale`, `copy`, `wiped` | It started a process with an old or empty data folder. | The response must be `Refused`. |
//! | `flip`, `truncate`, `corrupt`, `damage` | It damaged files. | The response must be `Refused` or `Served`. |
//! | `error` | It made a disk call fail. | The response must be `Exited`. |
//! | `rollback` | It rolled back prepared transactions by hand. | The response must be `Settled`, and the evidence must name the lost promises. |
//!
//! The [`Response`](crate::nemesis::Response) of the process is part of a fault's evidence. If the response
//! is missing, the verdict is unknown; for a `rollback` fault it is invalid. While a participant runs with an
//! old or empty data folder, it may refuse commits whose prepare it has lost.
//!
//! A fault's description names the affected processes, such as `c1` or `p2`. A process fault such as `kill`,
//! `pause` or `power` excuses less time in doubt if it names its processes than if it does not (see
//! `in_doubt`).
//!
//! A fault's evidence may quote the log line of a panic that the fault caused. Each such quote excuses one
//! occurrence of that panic.

mod effects;
mod failures;
mod interface;
mod liveness;
mod needs;
mod outcomes;
mod quiet;
mod reply_classes;
#[cfg(test)]
mod synthetic_run;
#[cfg(test)]
mod tests;
mod transactions;
mod unnamed;

pub use interface::{Case, Checker, Findings, Verdict, Violation};

/// All checkers.
pub fn all() -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(outcomes::agreement::Agreement),
        Box::new(outcomes::validity::Validity),
        Box::new(outcomes::durability::Durability),
        Box::new(effects::exactly_once::ExactlyOnce),
        Box::new(outcomes::honest_unknowns::HonestUnknowns),
        Box::new(effects::conservation::Conservation),
        Box::new(effects::ledger::Ledger),
        Box::new(effects::append::Append),
        Box::new(outcomes::register::Register),
        Box::new(outcomes::keys::Keys),
        Box::new(outcomes::answers::Answers),
        Box::new(effects::late_messages::LateMessages),
        Box::new(failures::promises::Promises),
        Box::new(failures::lost_promises::LostPromises),
        Box::new(failures::fencing::Fencing),
        Box::new(failures::raft_log::RaftLog),
        Box::new(failures::corruption::Corruption),
        Box::new(failures::fail_stop::FailStop),
        Box::new(liveness::in_doubt::InDoubtTime),
        Box::new(liveness::non_triviality::NonTriviality),
        Box::new(liveness::availability::Availability),
        Box::new(failures::panics::PanicFreedom),
    ]
}

/// Runs every checker that applies.
pub fn judge(case: &Case<'_>) -> Vec<Findings> {
    all()
        .iter()
        .filter(|checker| checker.applies(case))
        .map(|checker| checker.check(case))
        .collect()
}
