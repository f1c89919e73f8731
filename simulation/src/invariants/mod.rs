//! The rules as named invariants, one per file. They observe the events of all nodes in order, and rely on no state of the code under test.

mod alarm;
mod atomicity;
mod closing;
mod conservation;
mod definite;
mod exactly_once;
mod fail_stop;
mod final_no;
mod history;
mod idempotent;
mod identity;
mod known_participants;
mod limits;
mod log;
mod missing_votes;
mod one_decision;
mod presumed_abort;
mod progress;
mod promise;
mod takeover;
mod time;
mod tombstone;
mod write_ahead_decision;

use crate::event::Event;
use crate::schedule::Time;

pub(crate) use history::History;

/// Ok, or a description of the violation.
type Verdict = Result<(), String>;

/// A condition that has to hold at all times.
trait Invariant {
    /// The name, with the number of the rule in `docs/protocol.md` if there is one.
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
    log: log::Log,
    one_decision: one_decision::OneDecision,
    write_ahead_decision: write_ahead_decision::WriteAheadDecision,
    promise: promise::Promise,
    tombstone: tombstone::Tombstone,
    final_no: final_no::FinalNo,
    presumed_abort: presumed_abort::PresumedAbort,
    takeover: takeover::Takeover,
    closing: closing::RetentionWindow,
    time: time::ClusterTimeRate,
    alarm: alarm::Alarm,
    exactly_once: exactly_once::ExactlyOnce,
    fail_stop: fail_stop::FailStop,
    identity: identity::Identity,
    idempotent: idempotent::IdempotentInitiators,
    definite: definite::DefiniteAnswers,
    registered: known_participants::RegisteredMembers,
    bounded: limits::Bounds,
    atomicity: atomicity::Atomicity,
    conservation: conservation::Conservation,
    progress: progress::Progress,
}

#[cfg(test)]
mod tests;
