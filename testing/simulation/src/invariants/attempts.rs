//! R12: a key passes only from a recorded abort that is not final, and only to a request that names it. So
//! at most one attempt commits, and a late copy of a request starts none.

use std::collections::BTreeMap;

use unanimo_core::attempt::Attempt;
use unanimo_core::table::{Command, CommandResult, KeyBinding};
use unanimo_core::{Cause, ClientId, Decision, IdempotencyKey, TransactionId};

use super::{History, Invariant, Verdict};
use crate::event::{Conclusion, Event};
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// The latest binding of each key, by its owner.
    bound: BTreeMap<(IdempotencyKey, Option<ClientId>), KeyBinding>,
}

impl Invariant for Attempts {
    const NAME: &'static str = "R12 attempts";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Applied {
                entry,
                first: true,
                applied: Some(CommandResult::Bound(bound)),
                ..
            } => {
                let Some(Command::Bind { key, after, .. }) = &entry.command else {
                    return Ok(());
                };
                let slot = (key.clone(), bound.owner.clone());
                match self.bound.get(&slot) {
                    Some(previous) if previous.transaction == bound.transaction => return Ok(()),
                    Some(previous) => check_passing(history, previous, *after)?,
                    None => {}
                }
                self.bound.insert(slot, bound.clone());
                Ok(())
            }
            Event::Concluded {
                transaction,
                conclusion: Conclusion::Failed,
                ..
            } => match history.decided.get(transaction) {
                Some(decided) if is_final(&decided.record.decision) => {
                    Err("a commit or refusal was reported as leaving its key open".to_owned())
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

fn is_final(decision: &Decision) -> bool {
    match decision {
        Decision::Commit => true,
        Decision::Abort(reason) => reason.cause() == Cause::Refused,
    }
}

/// Checks that a key may be bound to another transaction than `previous`.
fn check_passing(history: &History, previous: &KeyBinding, after: Option<TransactionId>) -> Verdict {
    let id = previous.transaction;
    let decided = history
        .decided
        .get(&id)
        .filter(|_| !history.forgotten.contains(&id));
    let decision = decided.map(|decided| decided.record.decision_for(previous.request_hash));
    let mistake = match decision {
        // The retention window has ended, so the key is free.
        None if history.is_closed(id) => return Ok(()),
        None => "from an undecided attempt",
        Some(decision) if is_final(&decision) => "from a commit or refusal",
        Some(_) if previous.attempt == Attempt::Only => "although it was bound for a single attempt",
        Some(_) if after != Some(id) => "to a request that does not follow its latest attempt",
        Some(_) => return Ok(()),
    };
    Err(format!("the key has passed {mistake}"))
}
