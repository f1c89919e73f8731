//! The rules as named invariants, one per file. They observe the events of all nodes in order, and rely on no
//! state of the code under test.

mod alarm;
mod branches;
mod cluster;
mod fail_stop;
mod history;
mod initiators;
mod limits;
mod progress;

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
    one_decision: cluster::one_decision::OneDecision,
    write_ahead_decision: cluster::write_ahead_decision::WriteAheadDecision,
    promise: branches::promise::Promise,
    tombstone: branches::tombstone::Tombstone,
    final_no: cluster::final_no::FinalNo,
    presumed_abort: cluster::presumed_abort::PresumedAbort,
    takeover: cluster::takeover::Takeover,
    closing: cluster::closing::RetentionWindow,
    time: cluster::time::ClusterTimeRate,
    alarm: alarm::Alarm,
    exactly_once: branches::exactly_once::ExactlyOnce,
    fail_stop: fail_stop::FailStop,
    identity: cluster::identity::Identity,
    idempotent: initiators::idempotent::IdempotentInitiators,
    definite: initiators::definite::DefiniteAnswers,
    registered: initiators::known_participants::RegisteredMembers,
    bounded: limits::Bounds,
    atomicity: branches::atomicity::Atomicity,
    conservation: branches::conservation::Conservation,
    progress: progress::Progress,
}

#[cfg(test)]
mod tests;
