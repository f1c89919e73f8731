//! Invariants of retries and refusals: an idempotency key has one final answer (R12), and a registered
//! participant is never called unknown (R13). `definite_answers` checks that all other answers are true.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::table::{Command, CommandResult};
use unanimo_core::{Members, ParticipantId, RequestHash, TransactionId};

use super::{History, Invariant, Verdict};
use crate::event::{Conclusion, Event};
use crate::message::{CoordinatorReply, Message, RefusalReason};
use crate::schedule::Time;

/// R12: the final answer of a key stays the same until its transaction is closed. Until then, no retry of its
/// request gets a mismatch, and no caller hears that nothing has committed.
#[derive(Debug, Default)]
pub(super) struct IdempotentInitiators {
    /// The last reported outcome of each key, by [`Key::owned`](crate::idempotency_key::Key::owned).
    reported: BTreeMap<(u64, bool), ReportedOutcome>,
}

#[derive(Debug)]
struct ReportedOutcome {
    transaction: TransactionId,
    request_hash: Option<RequestHash>,
    at: Time,
}

impl Invariant for IdempotentInitiators {
    const NAME: &'static str = "R12 idempotent initiators";

    fn observe(&mut self, history: &History, event: &Event<'_>, now: Time) -> Verdict {
        let Event::Concluded {
            since,
            transaction,
            request_hash,
            key: Some(key),
            conclusion,
            ..
        } = event
        else {
            return Ok(());
        };
        let reported = ReportedOutcome {
            transaction: *transaction,
            request_hash: *request_hash,
            at: now,
        };
        match conclusion {
            Conclusion::Committed | Conclusion::Aborted => {
                match self.reported.insert(key.owned(), reported) {
                    Some(before)
                        if before.transaction != *transaction
                            && !history.is_closed(before.transaction.min(*transaction)) =>
                    {
                        Err("the same key was reported with another transaction".to_owned())
                    }
                    _ => Ok(()),
                }
            }
            Conclusion::Failed => match self.reported.get(&key.owned()) {
                Some(before) if before.at < *since && !history.is_closed(before.transaction) => {
                    Err("a key with a final answer was reported as open".to_owned())
                }
                _ => Ok(()),
            },
            Conclusion::Refused(RefusalReason::Mismatch) => match self.reported.get(&key.owned()) {
                Some(before)
                    if before.request_hash == *request_hash
                        && before.at < *since
                        && !history.is_closed(before.transaction) =>
                {
                    Err("the request that the key is bound to was refused as a mismatch".to_owned())
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

/// R13: no initiator receives "unknown participant" for a participant that had registered before the call.
/// The error is definite, so the initiator would not retry.
#[derive(Debug, Default)]
pub(super) struct RegisteredMembers {
    registered: BTreeSet<ParticipantId>,
    /// Calls that were sent before all of their members had registered.
    early: BTreeSet<u64>,
}

impl Invariant for RegisteredMembers {
    const NAME: &'static str = "R13 registered participants are known";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Applied {
                entry,
                first: true,
                applied: Some(CommandResult::Registered),
                ..
            } => {
                if let Some(Command::Register { participant, .. }) = &entry.command {
                    self.registered.insert(participant.clone());
                }
                Ok(())
            }
            Event::Sent {
                message: Message::Call { call, request },
                ..
            } => {
                let members: Members = request.members();
                if !members.is_subset(&self.registered) {
                    self.early.insert(*call);
                }
                Ok(())
            }
            Event::Sent {
                message:
                    Message::Answered {
                        call,
                        answer: CoordinatorReply::Refused(RefusalReason::UnknownParticipant),
                    },
                ..
            } if !self.early.contains(call) => Err(
                "call refused for an unknown participant, although every member had registered before it"
                    .to_owned(),
            ),
            _ => Ok(()),
        }
    }
}
