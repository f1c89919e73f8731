//! R4: after an abort, no Prepare reaches the resource manager while the tombstone exists.

use std::collections::BTreeSet;

use unanimo_core::{ParticipantId, Record, Resolution, TransactionId};

use super::history::record_of;
use super::{History, Invariant};
use crate::world::{Address, Event, InquiryAnswer, Message, Work, WorkResult};

#[derive(Default)]
pub(super) struct Tombstone {
    tombstones: BTreeSet<(ParticipantId, TransactionId)>,
}

impl Invariant for Tombstone {
    fn name(&self) -> &'static str {
        "R4 No is remembered"
    }

    fn observe(&mut self, history: &History, event: &Event) -> Result<(), String> {
        if let Some((at, transaction)) = aborted_branch(event) {
            self.tombstones.insert((at.clone(), transaction));
        }
        match event {
            Event::ParticipantCrashed { at, .. } => {
                self.tombstones.retain(|(participant, _)| participant != at);
                let aborted = history
                    .records(at)
                    .filter(|record| matches!(record, Record::Aborted { .. }));
                let aborted = aborted.filter_map(record_of).map(|id| (at.clone(), id));
                self.tombstones.extend(aborted);
                Ok(())
            }
            Event::ResourceStarted {
                at,
                work:
                    Work::Prepare(transaction, _)
                    | Work::Join(transaction, _)
                    | Work::Extend(transaction, _)
                    | Work::Vote(transaction, _),
            } if self.tombstones.contains(&(at.clone(), *transaction)) => {
                Err("the branch was aborted and takes holds again".to_owned())
            }
            _ => Ok(()),
        }
    }
}

/// The branch, if any, that this event aborts: it receives an Abort, or its resource manager answers No. The
/// branch's own state is not consulted.
fn aborted_branch(event: &Event) -> Option<(&ParticipantId, TransactionId)> {
    match event {
        Event::Delivered(envelope) => match (&envelope.to, &envelope.message) {
            (
                Address::Participant(at),
                Message::Abort { .. }
                | Message::Answered {
                    answer: InquiryAnswer::Aborted,
                    ..
                },
            ) => Some((at, envelope.transaction)),
            _ => None,
        },
        Event::ResourceFinished {
            at,
            work,
            finished: WorkResult::Resolved(Resolution::No { .. } | Resolution::NoWithLocks { .. }),
        } => Some((at, work.transaction())),
        _ => None,
    }
}
