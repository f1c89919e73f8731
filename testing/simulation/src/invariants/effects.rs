//! Invariants of the effects on the accounts: a transaction is applied once, at all members or at none, and
//! no money appears or disappears.

use std::collections::BTreeMap;

use unanimo_core::{RequestHash, TransactionId, Vote};

use super::{History, Invariant, Verdict};
use crate::event::{Event, ResourceCall};
use crate::message::Reply;
use crate::node::{Node, participant_id};
use crate::schedule::Time;

/// R9: messages are idempotent. A duplicate has no further effect, and gets the same reply.
#[derive(Debug, Default)]
pub(super) struct ExactlyOnce {
    /// The last vote of each branch.
    votes: BTreeMap<(u8, TransactionId, RequestHash), Vote>,
}

impl Invariant for ExactlyOnce {
    const NAME: &'static str = "R9 once";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        if let Some((at, transaction, request_hash, reply)) = event.sent_reply() {
            let asked = (at, transaction, request_hash);
            return match reply {
                Reply::Voted(vote, _) => self.check_vote(history, asked, vote),
                Reply::Acknowledged(Some(_))
                    if history.voted_yes.contains(&asked)
                        && !history.committed.contains_key(&(at, transaction)) =>
                {
                    Err("commit acknowledged before sync".to_owned())
                }
                _ => Ok(()),
            };
        }
        match event {
            Event::WorkDone {
                what: ResourceCall::Commit,
                repeated: true,
                changed: true,
                ..
            } => Err("effect applied twice".to_owned()),
            // The restored disk may lack Prepared records that the replaced disk had.
            Event::DiskReplaced {
                node: Node::Participant(replaced),
                ..
            } => {
                self.votes.retain(|(at, ..), _| at != replaced);
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl ExactlyOnce {
    fn check_vote(
        &mut self,
        history: &History,
        asked: (u8, TransactionId, RequestHash),
        vote: &Vote,
    ) -> Verdict {
        let decided_abort = history.commits(asked.1, asked.2) == Some(false) || history.is_closed(asked.1);
        match (self.votes.insert(asked, vote.clone()), vote) {
            (Some(Vote::Yes | Vote::YesWith(_)), Vote::No { .. } | Vote::ReadOnly) if !decided_abort => {
                Err("member retracted its Yes without an Abort decision".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// Atomicity: a transaction is applied at every member, or at none.
#[derive(Debug, Default)]
pub(super) struct Atomicity;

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

/// Each final balance equals the initial one plus its committed transfers, and no account is ever overdrawn.
#[derive(Debug, Default)]
pub(super) struct Conservation;

impl Invariant for Conservation {
    const NAME: &'static str = "conservation";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::Settled {
                balance, expected, ..
            } if balance != expected => Err(format!("the account has {balance} instead of {expected}")),
            Event::WorkDone { balance, .. } if *balance < 0 => {
                Err("the account is overdrawn, although the amount was held".to_owned())
            }
            _ => Ok(()),
        }
    }
}
