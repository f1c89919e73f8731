//! R4: after an abort, no Prepare calls the resource manager again, as long as the tombstone survives.

use std::collections::BTreeSet;

use unanimo_core::{BranchPhase, Finish, Record, TransactionId};

use crate::event::{Event, ResourceCall};
use crate::invariants::{History, Invariant, Verdict};
use crate::node::Node;
use crate::schedule::Time;

#[derive(Debug, Default)]
pub(crate) struct Tombstone {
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
