//! Atomicity: a transaction is applied at every member, or at none.

use crate::event::{Event, ResourceCall};
use crate::invariants::{History, Invariant, Verdict};
use crate::node::participant_id;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct Atomicity;

impl Invariant for Atomicity {
    const NAME: &'static str = "atomicity";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        let Event::WorkDone {
            at,
            transaction,
            what: ResourceCall::Commit,
            ..
        } = event
        else {
            return Ok(());
        };
        match history.decided.get(transaction) {
            None => Err("the effect is applied before a decision is recorded".to_owned()),
            Some(decided) if !decided.record.decision.is_commit() => {
                Err("the effect is applied although the transaction is aborted".to_owned())
            }
            Some(decided) if !decided.record.members.contains(&participant_id(usize::from(*at))) => {
                Err("the effect is applied at a participant that is not a member".to_owned())
            }
            Some(_) => Ok(()),
        }
    }
}
