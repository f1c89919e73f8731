//! Queue between the journal and the branch table, which takes only durable records.

use std::collections::VecDeque;

use unanimo_core::participant::RetentionIndex;
use unanimo_core::{Branch, ClusterId, Finish, ParticipantId, Position, Record, TransactionId};
use unanimo_journal::Sequence;
use unanimo_proto::storage::Bookmark;

use super::branch_table::FinishedBranch;
use super::checkpoint_state::CheckpointState;

/// Maximum branches in one batch for the branch table: enough to amortize its cost, and far below the table's
/// limit.
const BRANCHES_PER_BATCH: usize = 1024;

/// Finished branches that await the branch table, in journal order, and the state for the next bookmark.
pub(crate) struct TableQueue {
    pub(crate) finished: VecDeque<FinishedBranch>,
    /// Branches whose state machines are stepped once their record is durable, in journal order.
    pub(crate) recorded: VecDeque<(Sequence, TransactionId)>,
    pub(crate) tombstones: usize,
    since_checkpoint: usize,
    /// The retained part of the journal.
    pub(crate) retention: RetentionIndex,
    pub(crate) checkpoint_state: CheckpointState,
}

impl TableQueue {
    /// An empty queue, for a journal with this state.
    pub(crate) fn new(retention: RetentionIndex, checkpoint_state: CheckpointState) -> Self {
        Self {
            finished: VecDeque::new(),
            recorded: VecDeque::new(),
            tombstones: 0,
            since_checkpoint: 0,
            retention,
            checkpoint_state,
        }
    }

    /// Adds an appended record.
    pub(crate) fn push(&mut self, sequence: Sequence, record: &Record) {
        self.checkpoint_state.apply(sequence, record);
        let finish = match record {
            Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => return,
            Record::Prepared(transaction, _) => {
                return self
                    .retention
                    .note_prepared(Position(sequence.get()), *transaction);
            }
            Record::Committed {
                transaction,
                request_hash,
            } => Branch::finished(
                *transaction,
                Finish::Committed {
                    request_hash: *request_hash,
                },
            ),
            Record::Aborted { transaction, reason } => Branch::finished(
                *transaction,
                Finish::Aborted {
                    reason: reason.clone(),
                },
            ),
        };
        self.finished.extend(FinishedBranch::new(sequence, &finish));
    }

    /// The first record that is needed once everything below the durable watermark is closed.
    pub(crate) fn first_needed(&mut self, below: TransactionId) -> Option<Position> {
        // Retains the records of branches that await the table, because the journal has their only durable
        // copy.
        let waiting = self
            .finished
            .front()
            .map(|branch| Position(branch.sequence.get()));
        self.retention
            .first_needed(below)
            .into_iter()
            .chain(waiting)
            .min()
    }

    /// The bookmark as of the last outcome record in the branch table. Call it only while that table has
    /// every branch that [`take_batch`](Self::take_batch) has returned.
    pub(crate) fn bookmark(
        &self,
        cluster: &ClusterId,
        name: &ParticipantId,
        released: Sequence,
    ) -> Option<Bookmark> {
        let (covered, state) = (
            self.retention.covered_part()?,
            self.checkpoint_state.at_last_end(),
        );
        let closed = state.closed;
        // Caps the released position at the last outcome record. The journal may never record a release that
        // goes further, and a start has to read the records that such a release would cover.
        let released = Position(released.get()).min(covered.position);
        Some(Bookmark {
            cluster: cluster.clone(),
            participant: name.clone(),
            position: covered.position,
            transaction: covered.transaction,
            generation: state.generation,
            identity: state.identity,
            registration_position: state.registration.position(),
            closed: closed.map(|closed| (closed.below, closed.position)),
            read_from: covered.read_from,
            promises: covered.promises,
            ends: covered.ends,
            released,
        })
    }

    /// Takes the oldest batch of durable branches, and returns whether a checkpoint is due after it.
    pub(crate) fn take_batch(
        &mut self,
        durable: Sequence,
        checkpoint_after: usize,
    ) -> (Vec<FinishedBranch>, bool) {
        let ready = self.finished.partition_point(|branch| branch.sequence <= durable);
        let finished: Vec<FinishedBranch> = self.finished.drain(..ready.min(BRANCHES_PER_BATCH)).collect();
        for branch in &finished {
            self.retention
                .note_ended(Position(branch.sequence.get()), branch.transaction);
            self.checkpoint_state.advance(branch.sequence);
        }
        self.since_checkpoint += finished.len();
        let checkpoint = self.since_checkpoint >= checkpoint_after;
        if checkpoint {
            self.since_checkpoint = 0;
        }
        (finished, checkpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use unanimo_core::{RequestHash, Timestamp};

    #[test]
    fn a_closed_outcome_record_is_retained_until_the_table_has_it() {
        let transaction = |n| TransactionId::new(Timestamp::from_unix_ms(n), 0);
        let mut queue = TableQueue::new(RetentionIndex::default(), CheckpointState::new(None));
        let end = Record::Committed {
            transaction: transaction(1),
            request_hash: RequestHash::from_bytes([7; 32]),
        };
        queue.push(Sequence::new(5), &end);
        assert_eq!(queue.first_needed(transaction(9)), Some(Position(5)));
        assert_eq!(queue.take_batch(Sequence::new(5), 100).0.len(), 1);
        assert_eq!(queue.first_needed(transaction(1)), Some(Position(5)));
        assert_eq!(queue.first_needed(transaction(9)), None);
    }
}
