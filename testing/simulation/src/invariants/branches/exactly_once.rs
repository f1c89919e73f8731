//! R9: messages are idempotent. A duplicate has no further effect, and gets the same reply.

use std::collections::BTreeMap;

use unanimo_core::{RequestHash, TransactionId, Vote};

use crate::event::{Event, ResourceCall};
use crate::invariants::{History, Invariant, Verdict};
use crate::message::Reply;
use crate::node::Node;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct ExactlyOnce {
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
            (Some(Vote::Yes), Vote::No { .. } | Vote::ReadOnly) if !decided_abort => {
                Err("member retracted its Yes without an Abort decision".to_owned())
            }
            _ => Ok(()),
        }
    }
}
