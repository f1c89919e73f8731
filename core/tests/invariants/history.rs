//! The history, computed from the events alone, so that the invariants do not depend on the state of the code
//! under test.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::table::{Command, CommandResult, DecisionRecord};
use unanimo_core::{ParticipantId, Record, RequestHash, TransactionId, Vote};

use crate::world::{Address, Event, Message};

/// Identifies a branch. It includes the request hash, because two requests may have the same transaction id.
pub(crate) type RequestBranch = (ParticipantId, TransactionId, RequestHash);

/// Facts that several invariants need.
#[derive(Default)]
pub(crate) struct History {
    /// The first applied decision of each transaction.
    pub(crate) decided: BTreeMap<TransactionId, DecisionRecord>,
    /// The records on each participant's disk.
    pub(crate) durable: BTreeMap<ParticipantId, Vec<Record>>,
    /// The branches that have voted Yes, in any generation.
    pub(crate) voted_yes: BTreeSet<RequestBranch>,
}

impl History {
    pub(crate) fn add(&mut self, event: &Event) {
        match event {
            Event::Applied {
                command: Command::Decide(proposal),
                applied: CommandResult::Decided(record),
                ..
            } => {
                self.decided
                    .entry(proposal.transaction)
                    .or_insert_with(|| record.clone());
            }
            Event::Synced { at, records } => self.add_durable(at, records),
            Event::ParticipantCrashed { at, kept, .. } => self.add_durable(at, kept),
            Event::Sent(envelope) => {
                if let (
                    Address::Participant(participant),
                    Message::Voted {
                        request_hash,
                        vote: Vote::Yes,
                        ..
                    },
                ) = (&envelope.from, &envelope.message)
                {
                    self.voted_yes
                        .insert((participant.clone(), envelope.transaction, *request_hash));
                }
            }
            _ => {}
        }
    }

    fn add_durable(&mut self, at: &ParticipantId, records: &[Record]) {
        self.durable
            .entry(at.clone())
            .or_default()
            .extend_from_slice(records);
    }

    /// Whether this request commits; `None` while the table has no decision for the transaction.
    pub(crate) fn commits(&self, transaction: TransactionId, request_hash: RequestHash) -> Option<bool> {
        let record = self.decided.get(&transaction)?;
        Some(record.decision_for(request_hash).is_commit())
    }

    /// Whether the disk has a record of this transaction for which `is` holds.
    pub(crate) fn has_record(
        &self,
        at: &ParticipantId,
        transaction: TransactionId,
        is: impl Fn(&Record) -> bool,
    ) -> bool {
        self.records(at)
            .any(|record| record_of(record) == Some(transaction) && is(record))
    }

    pub(crate) fn records(&self, at: &ParticipantId) -> impl Iterator<Item = &Record> {
        self.durable.get(at).into_iter().flatten()
    }
}

/// The transaction of a record. Records about the participant itself have none.
pub(crate) fn record_of(record: &Record) -> Option<TransactionId> {
    match record {
        Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => None,
        Record::Prepared(transaction, _)
        | Record::Committed { transaction, .. }
        | Record::Aborted { transaction, .. } => Some(*transaction),
    }
}
