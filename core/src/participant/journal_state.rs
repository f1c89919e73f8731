//! The participant-wide state in the journal: generation, cluster identity and watermark.

use super::Watermark;
use crate::table::ClusterIdentity;
use crate::{Generation, Position, Record, RegistrationPosition, TransactionId};

/// The durable watermark: the record at `position` closes all transactions below `below`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DurableWatermark {
    /// Finished branches below this transaction may be forgotten.
    pub below: TransactionId,
    /// Position of the Closed record.
    pub position: Position,
}

impl DurableWatermark {
    /// The position before which the journal may be released. `needed` is the first record that a branch
    /// needs. The Closed record is retained, because it repeats the contents of released Started and
    /// Registered records.
    pub fn release_before(self, needed: Option<Position>) -> Position {
        needed.map_or(self.position, |needed| needed.min(self.position))
    }
}

/// The state of a participant up to some record of its journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalState {
    /// The last generation that began.
    pub generation: Generation,
    /// Identity of the cluster that the participant belongs to, if known.
    pub identity: Option<ClusterIdentity>,
    /// Determines the position with which the next generation registers.
    pub registration: RegistrationPosition,
    /// The durable watermark, if there is one.
    pub closed: Option<DurableWatermark>,
}

impl JournalState {
    /// Applies the next record.
    pub fn apply(&mut self, position: Position, record: &Record) {
        self.registration.apply(position, record);
        match record {
            Record::Started { generation, .. } => self.generation = *generation,
            Record::Registered { identity, .. } => self.identity = *identity,
            Record::Closed {
                generation,
                identity,
                below,
                ..
            } => {
                // The generation and identity in a Closed record repeat earlier records, so they matter only
                // at the start of a truncated journal.
                if self.generation == Generation::default() {
                    self.identity = *identity;
                }
                self.generation = *generation;
                let below = self.closed.map_or(*below, |closed| closed.below.max(*below));
                self.closed = Some(DurableWatermark { below, position });
            }
            Record::Prepared(..) | Record::Committed { .. } | Record::Aborted { .. } => {}
        }
    }

    /// The position with which the next generation registers (R11), if the journal ends at `end`.
    pub fn registered_position(&self, end: Position) -> Position {
        self.registration.position().unwrap_or(end)
    }

    /// The durable watermark, without the position of its Closed record.
    pub fn watermark(&self) -> Watermark {
        Watermark::new(self.closed.map(|closed| closed.below))
    }
}
