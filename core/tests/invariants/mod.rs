//! The rules of `docs/internals/protocol.md` as invariants, for random schedules and for the model.
//!
//! Some violations, such as a duplicate effect, show only while they happen. So [`decisions`] and
//! [`branches`] check every event of the driver, and [`states`] checks the cluster between two steps.

// Three test programs include this module, and each uses a part of it.
#![allow(dead_code, unused_imports)]

mod branches;
mod decisions;
mod history;
mod states;

use std::fmt;

use unanimo_core::TransactionId;

use crate::driver::{Cluster, Event};

pub(crate) use history::{History, VoteKind};
pub(crate) use states::{awaited_at, unfinished};

/// The error says how a rule is broken.
type Verdict = Result<(), &'static str>;

/// `History` does not include the event yet.
type EventCheck = fn(&Cluster, &History, &Event<'_>) -> Verdict;

type StateCheck = fn(&Cluster, &History, TransactionId) -> Verdict;

const EVENT_RULES: [(&str, EventCheck); 11] = [
    ("R1 one decision", decisions::one_decision),
    ("R2 write-ahead decision", decisions::write_ahead_decision),
    ("R3 a Yes is a promise", branches::promise),
    ("R4 No is remembered", branches::tombstone),
    ("R5 presumed abort is recorded first", decisions::presumed_abort),
    ("R6 takeover adopts", decisions::abort_has_cause),
    ("R9 once", branches::once),
    ("R9 no alarm", branches::no_alarm),
    ("atomicity", branches::atomicity),
    ("validity", decisions::validity),
    ("results and refusals", decisions::outputs),
];

const STATE_RULES: [(&str, StateCheck); 6] = [
    ("R3 a Yes is a promise", states::promises_are_held),
    ("R7 retention", states::nothing_is_forgotten_early),
    (
        "R7 acknowledged commits are durable",
        states::acknowledged_commits_are_durable,
    ),
    (
        "R11 identity checks and fencing",
        states::registered_journals_are_complete,
    ),
    (
        "answers wait until commits are visible",
        states::answers_wait_for_members,
    ),
    ("outcome queries", states::queries_match_decisions),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Breach {
    rule: &'static str,
    how: &'static str,
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is broken: {}", self.rule, self.how)
    }
}

/// Checks one run. It is a part of the model's state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Checker {
    pub(crate) history: History,
    /// The first breach by an event.
    breach: Option<Breach>,
}

impl Checker {
    pub(crate) fn observe(&mut self, cluster: &Cluster, event: &Event<'_>) {
        if let Event::Remark(_) = event {
            return;
        }
        for (rule, check) in &EVENT_RULES {
            if let Err(how) = check(cluster, &self.history, event) {
                self.report(rule, how);
            }
        }
        self.history.add(cluster, event);
    }

    /// Records a breach, also of a rule that only the caller checks.
    pub(crate) fn report(&mut self, rule: &'static str, how: &'static str) {
        self.breach.get_or_insert(Breach { rule, how });
    }

    /// Returns the first breach by an event, or else one in the current state of these transactions.
    pub(crate) fn check(&self, cluster: &Cluster, transactions: &[TransactionId]) -> Result<(), Breach> {
        self.breach.map_or(Ok(()), Err)?;
        for id in transactions {
            for (rule, check) in &STATE_RULES {
                check(cluster, &self.history, *id).map_err(|how| Breach { rule, how })?;
            }
        }
        Ok(())
    }
}

fn ensure(holds: bool, otherwise: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(otherwise) }
}
