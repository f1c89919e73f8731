//! Replays the journal at a start. Contradictory records, and those of another participant, are refused.

use std::collections::BTreeMap;

use unanimo_core::participant::{RecoveredBranch, Recovery, RetentionIndex, Watermark};
use unanimo_core::{
    BranchPhase, ClusterId, Contradiction, Finish, Generation, ParticipantId, Position, Record, TransactionId,
};
use unanimo_journal::Sequence;
use unanimo_proto::storage::{Bookmark, decode_participant_record};

use super::branch_table::{BranchTable, FinishedBranch};
use super::checkpoint_state::CheckpointState;
use crate::StartError;

/// Committed and Aborted records per extent of the journal. Extents are released whole, which retains a few
/// extra kilobytes. Lower in tests, whose few branches would otherwise fit a single extent, so that no
/// segment could be released.
const OUTCOMES_PER_EXTENT: u64 = if cfg!(test) { 8 } else { 1024 };

/// Number of records that replay reads between two calls of `flush`, which writes finished branches to the
/// table. Only prepared branches stay in memory after a flush, so memory does not grow with the journal.
const RECORDS_PER_FLUSH: usize = 1024;

/// Replays the journal into the state for recovery: prepared branches in memory, and every finished branch in
/// the branch table.
///
/// The table may have lost everything since its last checkpoint, or all its data. It names the last record
/// that it covers, and replay reapplies the later records to the table. Of the records that precede the
/// bookmark, replay reads only the Prepared records of branches that were in doubt.
pub(crate) struct Replay<'a> {
    cluster: &'a ClusterId,
    name: &'a ParticipantId,
    table: &'a BranchTable,
    /// The last record that the table covered when the replay began.
    covered: Sequence,
    /// The position of the bookmark, which covers all earlier records except those of branches in doubt.
    bookmark_position: Sequence,
    recovery: Recovery,
    /// Number of records read since the last flush.
    unflushed: usize,
    /// The last record that is flushed.
    flushed: Sequence,
    checkpoint_state: CheckpointState,
    retention: RetentionIndex,
    last: Sequence,
}

/// The result of a replay.
pub(crate) struct ReplayResult {
    /// In journal order.
    pub(crate) in_doubt: Vec<RecoveredBranch>,
    /// The generation of the last start in the journal.
    pub(crate) generation: Generation,
    /// The position with which the next generation registers.
    pub(crate) registration_position: Position,
    pub(crate) checkpoint_state: CheckpointState,
    /// The retained part of the journal.
    pub(crate) retention: RetentionIndex,
    /// Branches whose failure stopped an earlier generation, with the error.
    pub(crate) previous_errors: BTreeMap<TransactionId, String>,
}

impl<'a> Replay<'a> {
    pub(crate) fn new(
        cluster: &'a ClusterId,
        name: &'a ParticipantId,
        table: &'a BranchTable,
        bookmark: Option<&Bookmark>,
    ) -> Result<Self, StartError> {
        Ok(Self {
            cluster,
            name,
            table,
            covered: table.covered()?,
            bookmark_position: bookmark.map_or(Sequence::BEFORE_FIRST, |bookmark| {
                Sequence::new(bookmark.position.0)
            }),
            recovery: Recovery::default(),
            unflushed: 0,
            flushed: Sequence::BEFORE_FIRST,
            checkpoint_state: CheckpointState::new(bookmark),
            retention: bookmark.map_or_else(|| RetentionIndex::new(OUTCOMES_PER_EXTENT), retention_at),
            last: Sequence::BEFORE_FIRST,
        })
    }

    /// Reads the next record.
    pub(crate) fn apply(&mut self, sequence: Sequence, bytes: &[u8]) -> Result<(), StartError> {
        let (owner, record) =
            decode_participant_record(bytes).map_err(|source| StartError::Unreadable { sequence, source })?;
        self.last = sequence;
        let (position, is_covered_by_bookmark) =
            (Position(sequence.get()), sequence <= self.bookmark_position);
        if !is_covered_by_bookmark {
            self.check_order(owner.as_ref(), &record)?;
            self.checkpoint_state.apply(sequence, &record);
        }
        match &record {
            Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => return Ok(()),
            Record::Prepared(transaction, _) => self.retention.note_prepared(position, *transaction),
            Record::Committed { transaction, .. } | Record::Aborted { transaction, .. } => {
                if !is_covered_by_bookmark {
                    self.retention.note_ended(position, *transaction);
                    self.checkpoint_state.advance(sequence);
                }
                // The branch counts as stored already, because it is written to the table before the replay
                // ends.
                self.retention.note_stored(*transaction);
            }
        }
        self.recovery.apply(position, record)?;
        self.unflushed += 1;
        if self.unflushed >= RECORDS_PER_FLUSH {
            self.flush()?;
        }
        Ok(())
    }

    /// Ends the replay, after which the table is complete.
    pub(crate) fn finish(mut self) -> Result<ReplayResult, StartError> {
        // The table covers only records that are durable in the journal.
        if self.covered > self.last {
            return Err(StartError::JournalBehind {
                table: self.covered,
                journal: self.last,
            });
        }
        self.flush()?;
        let mut in_doubt: Vec<RecoveredBranch> = self.recovery.into_branches().collect();
        in_doubt.sort_by_key(|promise| promise.position);
        let state = self.checkpoint_state.latest();
        let watermark = Watermark::new(state.closed.map(|closed| closed.below));
        let is_in_doubt = |transaction| {
            in_doubt
                .iter()
                .any(|promise| promise.branch.transaction() == transaction)
        };
        let is_over = |transaction| watermark.closes(transaction) && !is_in_doubt(transaction);
        let previous_errors = self.table.failures(is_over)?;
        Ok(ReplayResult {
            in_doubt,
            generation: state.generation,
            registration_position: state.registered_position(Position(self.last.get())),
            checkpoint_state: self.checkpoint_state,
            retention: self.retention,
            previous_errors,
        })
    }

    /// Refuses a record that cannot come next in the journal of this participant.
    fn check_order(&self, owner: Option<&ParticipantId>, record: &Record) -> Result<(), StartError> {
        let known = self.checkpoint_state.latest().generation;
        let (cluster, found, follows) = match record {
            Record::Started { cluster, generation } => (cluster, *generation, *generation > known),
            // The Started record of the same generation precedes this record, unless its segment was
            // released.
            Record::Closed {
                cluster, generation, ..
            } => (
                cluster,
                *generation,
                *generation == known || known == Generation::default(),
            ),
            Record::Registered { .. }
            | Record::Prepared(..)
            | Record::Committed { .. }
            | Record::Aborted { .. } => return Ok(()),
        };
        if let Some(owner) = owner {
            self.check_owner(owner, cluster)?;
        }
        if follows {
            Ok(())
        } else {
            Err(StartError::StartsOutOfOrder { known, found })
        }
    }

    fn check_owner(&self, owner: &ParticipantId, cluster: &ClusterId) -> Result<(), StartError> {
        if cluster != self.cluster {
            return Err(StartError::OtherCluster {
                expected: self.cluster.clone(),
                found: cluster.clone(),
            });
        }
        if owner != self.name {
            return Err(StartError::OtherParticipant {
                expected: self.name.clone(),
                found: owner.clone(),
            });
        }
        Ok(())
    }

    /// Writes the finished branches to the table. Prepared branches stay in memory until replay reads their
    /// outcomes.
    fn flush(&mut self) -> Result<(), StartError> {
        // The table may already have the outcome of a branch that was prepared up to this position, although
        // replay has not read that record yet.
        let compared = Position(self.flushed.max(self.covered).get());
        for promise in self
            .recovery
            .in_doubt()
            .filter(|promise| promise.position > compared)
        {
            let transaction = promise.branch.transaction();
            if let Some(known) = self.table.finish(transaction)? {
                return Err(contradiction(transaction, name(&known), "Prepared"));
            }
        }
        let mut finished = Vec::new();
        for RecoveredBranch { branch, position } in self.recovery.take_finished() {
            let sequence = Sequence::new(position.0);
            match branch.phase() {
                // These branches are in the table already, and were checked for contradictions when they were
                // written.
                BranchPhase::Finished(_) if sequence <= self.covered => {}
                BranchPhase::Finished(finish) => {
                    self.check_finish(branch.transaction(), finish)?;
                    finished.extend(FinishedBranch::new(sequence, &branch));
                }
                phase => unreachable!("no finished branch is in {phase:?}"),
            }
        }
        (self.flushed, self.unflushed) = (self.last, 0);
        Ok(self.table.put(&finished, self.covered.max(self.last))?)
    }

    fn check_finish(&self, transaction: TransactionId, found: &Finish) -> Result<(), StartError> {
        let Some(known) = self.table.finish(transaction)? else {
            return Ok(());
        };
        let same = match (&known, found) {
            (Finish::Committed { request_hash: known }, Finish::Committed { request_hash: found }) => {
                known == found
            }
            (Finish::Aborted { .. }, Finish::Aborted { .. }) => true,
            (Finish::Committed { .. } | Finish::Aborted { .. } | Finish::ReadOnly { .. }, _) => false,
        };
        if same {
            Ok(())
        } else {
            Err(contradiction(transaction, name(&known), name(found)))
        }
    }
}

/// The retention index as of this bookmark, without the branches in doubt.
fn retention_at(bookmark: &Bookmark) -> RetentionIndex {
    let last_end = (bookmark.position, bookmark.transaction);
    RetentionIndex::resume(OUTCOMES_PER_EXTENT, bookmark.ends.iter().copied(), last_end)
}

const fn name(finish: &Finish) -> &'static str {
    match finish {
        Finish::Committed { .. } => "Committed",
        Finish::Aborted { .. } => "Aborted",
        Finish::ReadOnly { .. } => "ReadOnly",
    }
}

fn contradiction(transaction: TransactionId, known: &'static str, found: &'static str) -> StartError {
    StartError::Contradiction(Contradiction {
        transaction,
        known,
        found,
    })
}
