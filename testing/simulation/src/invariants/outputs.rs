//! Every answer has the results of the promises that commit, or the recorded refusal. Each run of an
//! operation gives another result, so the result of a promise that was lost does not pass for that of its
//! successor.

use std::collections::BTreeMap;

use unanimo_core::{BranchPhase, Decision, Output, Prepared, TransactionId};

use super::{History, Invariant, Verdict};
use crate::event::Event;
use crate::message::{CoordinatorReply, Message};
use crate::node::{Node, participant_id};
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(super) struct Outputs {
    /// The result that the resource manager gave for each promise. A promise is identified by its branch and
    /// its time, which its record keeps.
    given: BTreeMap<(u8, TransactionId, u64), Option<Output>>,
}

impl Invariant for Outputs {
    const NAME: &'static str = "results and refusals";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::BranchMoved {
                at, transaction, to, ..
            } => {
                let name = |promise: &Prepared| (*at, *transaction, promise.prepared_at.unix_ms());
                match to {
                    BranchPhase::Promising(promise) => {
                        self.given.insert(name(promise), promise.result.clone());
                        Ok(())
                    }
                    BranchPhase::Committing(promise) if !history.runs_from_a_copy(Node::Participant(*at)) => {
                        let given = self.given.get(&name(promise)).unwrap_or(&promise.result);
                        check_commit(history, *at, *transaction, given.as_ref())
                    }
                    _ => Ok(()),
                }
            }
            Event::Sent {
                message:
                    Message::Answered {
                        answer: CoordinatorReply::Decided(transaction, decision, answer),
                        ..
                    },
                ..
            } => {
                let Some(record) = history.decided.get(transaction).map(|decided| &decided.record) else {
                    return Ok(());
                };
                if *decision != record.decision {
                    return Err("the answer has another reason than the recorded decision".to_owned());
                }
                if answer.results != record.results
                    || (*decision != Decision::Commit && !answer.results.is_empty())
                {
                    return Err("the answer has other results than the recorded commit".to_owned());
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

fn check_commit(history: &History, at: u8, transaction: TransactionId, given: Option<&Output>) -> Verdict {
    let member = participant_id(usize::from(at));
    match history.decided.get(&transaction).map(|decided| &decided.record) {
        // A member that was counted as read-only is not awaited, and has no result.
        Some(record) if record.unacknowledged.contains(&member) && record.results.get(&member) != given => {
            Err("the decision lacks the result of the promise that commits".to_owned())
        }
        _ => Ok(()),
    }
}
