//! R4: once the leader has received a No, that vote is final, regardless of the same member's earlier votes.

use std::collections::BTreeSet;

use unanimo_core::{Decision, RequestHash, TransactionId, TransactionPhase, Vote};

use crate::event::Event;
use crate::invariants::{History, Invariant, Verdict};
use crate::node::Node;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct FinalNo {
    /// The runs, by coordinator and request, that have received a No.
    received: BTreeSet<(Node, TransactionId, RequestHash)>,
}

impl Invariant for FinalNo {
    const NAME: &'static str = "R4 No is remembered by the leader";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::VoteReached {
                node,
                transaction,
                request_hash,
                vote: Vote::No { .. },
                ..
            } => {
                self.received.insert((*node, *transaction, *request_hash));
                Ok(())
            }
            Event::TransactionMoved {
                node,
                transaction,
                request_hash,
                from,
                to,
            } => {
                let run = (*node, *transaction, *request_hash);
                let commits = matches!(
                    to,
                    TransactionPhase::Deciding {
                        proposed: Decision::Commit,
                        ..
                    }
                );
                if from.is_none() {
                    self.received.remove(&run);
                }
                if commits && self.received.contains(&run) {
                    return Err("Commit proposed after a No vote".to_owned());
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}
