//! Invariants of a branch at a participant: a Yes binds it until the decision (R3), and an abort is final
//! (R4).

use std::collections::BTreeSet;

use unanimo_core::{BranchPhase, Finish, Record, TransactionId, Vote};

use super::{History, Invariant, Verdict};
use crate::event::{Event, ResourceCall};
use crate::message::Reply;
use crate::node::Node;
use crate::schedule::Time;

/// R3: a branch votes Yes only with a durable Prepared record that names all members. Recovery restores the
/// branch's hold before the participant serves traffic, and only the decision releases the hold.
#[derive(Debug, Default)]
pub(super) struct Promise;

impl Invariant for Promise {
    const NAME: &'static str = "R3 a Yes is a promise";

    fn observe(&mut self, history: &History, event: &Event<'_>, _: Time) -> Verdict {
        if let Some((at, transaction, hash, Reply::Voted(Vote::Yes | Vote::YesWith(_), _))) =
            event.sent_reply()
            && !history.has_promised(at, transaction, hash)
        {
            return Err("Yes sent without a durable Prepared record that names all members".to_owned());
        }
        match event {
            Event::Serving {
                without_hold: Some(_),
                ..
            } => Err("a promise has lost its hold".to_owned()),
            Event::BranchMoved { at, .. } if history.runs_from_a_copy(Node::Participant(*at)) => Ok(()),
            Event::BranchMoved {
                transaction,
                from: BranchPhase::Prepared(prepared),
                to,
                ..
            } => {
                let commits = history.commits(*transaction, prepared.request_hash);
                match to {
                    BranchPhase::Prepared(_) => Ok(()),
                    BranchPhase::Committing(_) if commits == Some(true) => Ok(()),
                    BranchPhase::Aborting { .. } if commits == Some(false) => Ok(()),
                    BranchPhase::Aborting { .. } if commits.is_none() && history.is_closed(*transaction) => {
                        Ok(())
                    }
                    _ => Err("a promise was released without its decision".to_owned()),
                }
            }
            _ => Ok(()),
        }
    }
}

/// R4: after an abort, no Prepare calls the resource manager again, as long as the tombstone survives.
#[derive(Debug, Default)]
pub(super) struct Tombstone {
    /// Tombstones in memory.
    tombstones: BTreeSet<(u8, TransactionId)>,
    /// Tombstones on disk.
    durable: BTreeSet<(u8, TransactionId)>,
}

impl Invariant for Tombstone {
    const NAME: &'static str = "R4 No is remembered";

    fn observe(&mut self, _: &History, event: &Event<'_>, _: Time) -> Verdict {
        match event {
            Event::BranchMoved {
                at,
                transaction,
                to:
                    BranchPhase::Cancelling
                    | BranchPhase::Interrupted { .. }
                    | BranchPhase::Aborting { .. }
                    | BranchPhase::Finished(Finish::Aborted { .. }),
                ..
            } => {
                self.tombstones.insert((*at, *transaction));
            }
            Event::OnDisk {
                at,
                record: Record::Aborted { transaction, .. },
                ..
            } => {
                self.durable.insert((*at, *transaction));
            }
            Event::Started {
                node: Node::Participant(started),
                ..
            } => self.tombstones.retain(|(at, _)| at != started),
            Event::DiskReplaced {
                node: Node::Participant(replaced),
                ..
            } => self.durable.retain(|(at, _)| at != replaced),
            Event::WorkBegan {
                at,
                transaction,
                what: ResourceCall::Prepare | ResourceCall::Extend | ResourceCall::Vote,
            } => {
                let branch = (*at, *transaction);
                if self.tombstones.contains(&branch) || self.durable.contains(&branch) {
                    return Err("resource manager called for an aborted branch".to_owned());
                }
            }
            _ => {}
        }
        Ok(())
    }
}
