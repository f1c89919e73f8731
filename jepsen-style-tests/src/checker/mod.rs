//! Checks a run, using only its history and the evidence collected afterwards.
//!
//! # Conventions for the names and evidence of faults
//!
//! A fault's name consists of words joined by `-`. These words tell the checkers what the fault did:
//!
//! | Word in the name | What the fault did | Consequence for the checkers |
//! |---|---|---|
//! | `clock`, `drift`, `monotonic` | It changed clocks of processes. | Times from those clocks are not compared. |
//! | `replay`, `late`, `hold` | It delayed or replayed messages. | A process may refuse such messages. |
//! | `restore`, `stale`, `copy`, `wiped` | It started a process with an old or empty data folder. | The response must be `Refused`. |
//! | `flip`, `truncate`, `corrupt`, `damage` | It damaged files. | The response must be `Refused` or `Served`. |
//! | `error` | It made a disk call fail. | The response must be `Exited`. |
//! | `rollback` | It rolled back prepared transactions by hand. | The response must be `Settled`, and the evidence must name the lost promises. |
//!
//! The [`Response`](crate::nemesis::Response) of the process is part of a fault's evidence. If the response is missing, the verdict is
//! unknown; for a `rollback` fault it is invalid. While a participant runs with an old or empty data folder, it may refuse commits whose
//! prepare it has lost.
//!
//! A fault's description names the affected processes, such as `c1` or `p2`. A process fault such as `kill`, `pause` or `power` excuses
//! less time in doubt if it names its processes than if it does not (see `in_doubt`).
//!
//! A fault's evidence may quote the log line of a panic that the fault caused. Each such quote excuses one occurrence of that panic.

mod agreement;
mod append;
mod availability;
mod conservation;
mod corruption;
mod durability;
mod exactly_once;
mod expiry;
mod fail_stop;
mod fencing;
mod honest_unknowns;
mod in_doubt;
mod interface;
mod keys;
mod late_messages;
mod ledger;
mod lost_promises;
mod needs;
mod non_triviality;
mod panics;
mod promises;
mod quiet;
mod raft_log;
mod register;
mod reply_classes;
#[cfg(test)]
mod synthetic_run;
#[cfg(test)]
mod tests;
mod transactions;
mod unnamed;
mod validity;

pub(crate) use in_doubt::BOUND_MS as IN_DOUBT_BOUND_MS;
pub use interface::{Case, Checker, Findings, Verdict, Violation};

/// All checkers.
pub fn all() -> Vec<Box<dyn Checker>> {
    vec![
        Box::new(agreement::Agreement),
        Box::new(validity::Validity),
        Box::new(durability::Durability),
        Box::new(exactly_once::ExactlyOnce),
        Box::new(honest_unknowns::HonestUnknowns),
        Box::new(conservation::Conservation),
        Box::new(ledger::Ledger),
        Box::new(append::Append),
        Box::new(register::Register),
        Box::new(keys::Keys),
        Box::new(late_messages::LateMessages),
        Box::new(promises::Promises),
        Box::new(lost_promises::LostPromises),
        Box::new(fencing::Fencing),
        Box::new(raft_log::RaftLog),
        Box::new(corruption::Corruption),
        Box::new(fail_stop::FailStop),
        Box::new(in_doubt::InDoubtTime),
        Box::new(non_triviality::NonTriviality),
        Box::new(availability::Availability),
        Box::new(panics::PanicFreedom),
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
