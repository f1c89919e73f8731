//! The rules of the protocol, as invariants that are checked after every step of a run.
//!
//! A check that read the state of the code under test would share its mistakes. So an invariant sees only
//! events: a message was sent, a record became durable, a node crashed. [`History`] collects the facts that
//! several invariants need, such as the first decision of each transaction. The first event that violates an
//! invariant ends the run.
//!
//! | Rule | File |
//! |---|---|
//! | R1, R2, R5; R4 at the leader | `cluster/decisions.rs` |
//! | R3; R4 at a participant | `branches.rs` |
//! | R6 | `cluster/takeover.rs` |
//! | R7, R8 | `cluster/retention.rs` |
//! | R9, atomicity, conservation of money | `effects.rs` |
//! | R10, R14, false alarms, progress | `processes.rs` |
//! | R11 | `cluster/identity.rs` |
//! | R12, R13 | `initiators.rs`, `attempts.rs`, `definite_answers.rs` |
//! | results and typed refusals | `outputs.rs` |
//! | the guarantees of Raft | `cluster/log.rs` |
//!
//! An invariant that cannot fail proves nothing, so `tests.rs` shows each of them a violation.

mod attempts;
mod branches;
mod cluster;
mod definite_answers;
mod effects;
mod history;
mod initiators;
mod outputs;
mod processes;

use crate::event::Event;
use crate::schedule::Time;

pub(crate) use history::History;

/// Ok, or a description of the violation.
type Verdict = Result<(), String>;

/// A condition that has to hold at all times.
trait Invariant {
    /// The name, with the number of the rule in `docs/internals/protocol.md` if there is one.
    const NAME: &'static str;

    /// Checks one event; `history` already includes it.
    fn observe(&mut self, history: &History, event: &Event<'_>, now: Time) -> Verdict;
}

/// Defines `Invariants` and `NAMES` from one list.
macro_rules! invariants {
    ($($field:ident: $type:ty,)*) => {
        /// All invariants.
        #[derive(Debug, Default)]
        pub(crate) struct Invariants {
            $($field: $type,)*
        }

        impl Invariants {
            /// The first invariant that the event violates, with the reason.
            pub(crate) fn observe(
                &mut self,
                history: &History,
                event: &Event<'_>,
                now: Time,
            ) -> Option<(&'static str, String)> {
                $(
                    if let Err(what) = self.$field.observe(history, event, now) {
                        return Some((<$type as Invariant>::NAME, what));
                    }
                )*
                None
            }
        }

        /// The names of all invariants.
        #[cfg(test)]
        pub(crate) const NAMES: &[&str] = &[$(<$type as Invariant>::NAME),*];
    };
}

invariants! {
    log: cluster::log::Log,
    one_decision: cluster::decisions::OneDecision,
    write_ahead_decision: cluster::decisions::WriteAheadDecision,
    promise: branches::Promise,
    tombstone: branches::Tombstone,
    final_no: cluster::decisions::FinalNo,
    presumed_abort: cluster::decisions::PresumedAbort,
    takeover: cluster::takeover::Takeover,
    closing: cluster::retention::RetentionWindow,
    time: cluster::retention::ClusterTimeRate,
    alarm: processes::Alarm,
    exactly_once: effects::ExactlyOnce,
    fail_stop: processes::FailStop,
    identity: cluster::identity::Identity,
    idempotent: initiators::IdempotentInitiators,
    attempts: attempts::Attempts,
    outputs: outputs::Outputs,
    definite: definite_answers::DefiniteAnswers,
    registered: initiators::RegisteredMembers,
    bounded: processes::Bounds,
    atomicity: effects::Atomicity,
    conservation: effects::Conservation,
    progress: processes::Progress,
}

#[cfg(test)]
mod tests;
