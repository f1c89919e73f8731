//! The participant-wide state for the next bookmark: generation, cluster identity, registration position and
//! watermark.

use std::collections::VecDeque;

use unanimo_core::participant::{DurableWatermark, JournalState};
use unanimo_core::{Position, Record, RegistrationPosition, TransactionId};
use unanimo_journal::Sequence;
use unanimo_proto::storage::Bookmark;

/// The participant's state as of the last outcome record (Committed or Aborted) in the branch table, and its
/// later changes. A bookmark describes the journal up to that record, and must not contain later changes,
/// which may not be durable.
pub(crate) struct CheckpointState {
    at_last_end: JournalState,
    /// Later states, at most one between two outcome records. So if n outcomes await the table, this queue
    /// has at most n + 1 entries.
    since: VecDeque<(Sequence, JournalState)>,
    /// The last outcome record in the journal.
    last_end: Sequence,
}

impl CheckpointState {
    /// The state as of this bookmark, or that of an empty journal.
    pub(crate) fn new(bookmark: Option<&Bookmark>) -> Self {
        let closed = |(below, position): (TransactionId, Position)| DurableWatermark { below, position };
        let at_last_end = bookmark.map(|bookmark| JournalState {
            generation: bookmark.generation,
            identity: bookmark.identity,
            registration: RegistrationPosition::from_position(bookmark.registration_position),
            closed: bookmark.closed.map(closed),
        });
        Self {
            at_last_end: at_last_end.unwrap_or_default(),
            since: VecDeque::new(),
            last_end: Sequence::BEFORE_FIRST,
        }
    }

    /// Applies the next record of the journal.
    pub(crate) fn apply(&mut self, sequence: Sequence, record: &Record) {
        match record {
            Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => {
                let mut state = self.latest();
                state.apply(Position(sequence.get()), record);
                // A state that is superseded before the next outcome record is never needed. Dropping it
                // bounds the queue while no branch finishes.
                if self.since.back().is_some_and(|(from, _)| *from > self.last_end) {
                    self.since.pop_back();
                }
                self.since.push_back((sequence, state));
            }
            Record::Committed { .. } | Record::Aborted { .. } => self.last_end = sequence,
            Record::Prepared(..) => {}
        }
    }

    /// Advances to the state as of this outcome record, up to which the branch table covers the journal.
    pub(crate) fn advance(&mut self, sequence: Sequence) {
        let before = self.since.partition_point(|(from, _)| *from < sequence);
        if let Some((_, state)) = self.since.drain(..before).next_back() {
            self.at_last_end = state;
        }
    }

    pub(crate) fn at_last_end(&self) -> JournalState {
        self.at_last_end
    }

    pub(crate) fn latest(&self) -> JournalState {
        self.since.back().map_or(self.at_last_end, |(_, state)| *state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use unanimo_core::{Generation, RequestHash, Timestamp};

    #[test]
    fn only_the_last_state_between_two_outcome_records_is_kept() {
        let mut checkpoint_state = CheckpointState::new(None);
        let transaction = |n| TransactionId::new(Timestamp::from_unix_ms(n), 0);
        let close = |checkpoint_state: &mut CheckpointState, n| {
            let record = Record::Closed {
                cluster: "test".parse().unwrap(),
                generation: Generation(1),
                identity: None,
                below: transaction(n),
            };
            checkpoint_state.apply(Sequence::new(n), &record);
        };
        let end = Record::Committed {
            transaction: transaction(1000),
            request_hash: RequestHash::from_bytes([7; 32]),
        };
        (1..100).for_each(|n| close(&mut checkpoint_state, n));
        checkpoint_state.apply(Sequence::new(100), &end);
        (101..200).for_each(|n| close(&mut checkpoint_state, n));
        assert_eq!(checkpoint_state.since.len(), 2);
        assert_eq!(checkpoint_state.at_last_end().closed, None);
        checkpoint_state.advance(Sequence::new(100));
        let closed = |state: JournalState| state.closed.map(|closed| closed.position.0);
        assert_eq!(closed(checkpoint_state.at_last_end()), Some(99));
        assert_eq!(closed(checkpoint_state.latest()), Some(199));
    }
}
