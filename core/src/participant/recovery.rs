//! Derives recovered branches from the journal's records, and checks the resource manager's prepared work
//! against them.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::watermark::Watermark;
use crate::mutants::{self, Mutant};
use crate::record::Contradiction;
use crate::{Branch, Finish, Position, Record, TransactionId};

/// Rebuilds branches from a participant's journal, oldest record first.
#[derive(Clone, Debug, Default)]
pub struct Recovery {
    branches: BTreeMap<TransactionId, RecoveredBranch>,
}

/// A branch that is in doubt or finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredBranch {
    /// Its state after the replay.
    pub branch: Branch,
    /// Position of the branch's last record, which is the Prepared record if the branch is in doubt.
    pub position: Position,
}

impl Recovery {
    /// Replays all of these records.
    pub fn of(records: impl IntoIterator<Item = (Position, Record)>) -> Result<Self, Contradiction> {
        let mut recovery = Self::default();
        for (position, record) in records {
            recovery.apply(position, record)?;
        }
        Ok(recovery)
    }

    /// Replays the next record.
    pub fn apply(&mut self, position: Position, record: Record) -> Result<(), Contradiction> {
        let transaction = match &record {
            Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => return Ok(()),
            Record::Prepared(transaction, _)
            | Record::Committed { transaction, .. }
            | Record::Aborted { transaction, .. } => *transaction,
        };
        let known = self.branches.remove(&transaction);
        let branch = known.map_or_else(|| Branch::unknown(transaction), |known| known.branch);
        let branch = branch.replay(record)?;
        self.branches
            .insert(transaction, RecoveredBranch { branch, position });
        Ok(())
    }

    /// The branches in doubt so far, by transaction.
    pub fn in_doubt(&self) -> impl Iterator<Item = &RecoveredBranch> {
        let branches = self.branches.values();
        branches.filter(|recovered| recovered.branch.in_doubt().is_some())
    }

    /// Removes the finished branches, so that memory does not grow with the journal. If later records name
    /// the same transactions, the driver has to check them for contradictions itself.
    pub fn take_finished(&mut self) -> Vec<RecoveredBranch> {
        let is_in_doubt =
            |(_, recovered): &(TransactionId, RecoveredBranch)| recovered.branch.in_doubt().is_some();
        let finished: BTreeMap<_, _>;
        (self.branches, finished) = std::mem::take(&mut self.branches)
            .into_iter()
            .partition(is_in_doubt);
        finished.into_values().collect()
    }

    /// All branches, by transaction.
    pub fn into_branches(self) -> impl Iterator<Item = RecoveredBranch> {
        self.branches.into_values()
    }
}

impl RecoveredBranch {
    /// The redo data of a branch in doubt; otherwise `None`. The resource manager restores its locks from
    /// this data before the participant serves requests (R3).
    pub fn redo_to_restore(&self) -> Option<&Bytes> {
        let promise = self.branch.in_doubt()?;
        (!mutants::is_on(Mutant::M19)).then_some(&promise.redo)
    }
}

/// Why a participant must neither abort prepared work nor start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryConflict {
    /// The journal has recorded the commit, so the resource manager's data is older than the journal.
    Committed,
    /// The transaction is closed and unknown, so it may have been committed and forgotten (R7).
    Closed,
}

/// Checks that a starting participant may abort work that the resource manager has prepared, but for which no
/// branch is in doubt. `finish` is the recorded end of the branch, and `durable` the watermark below which
/// the participant may have forgotten branches.
///
/// # Errors
///
/// The reason to refuse the start.
pub fn check_unpromised(
    transaction: TransactionId,
    finish: Option<&Finish>,
    durable: Watermark,
) -> Result<(), RecoveryConflict> {
    match finish {
        Some(Finish::Committed { .. }) => Err(RecoveryConflict::Committed),
        None if durable.closes(transaction) => Err(RecoveryConflict::Closed),
        Some(Finish::Aborted { .. } | Finish::ReadOnly { .. }) | None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RequestHash, Timestamp};

    #[test]
    fn unpromised_work_is_aborted_unless_it_may_be_committed() {
        let id = |ms| TransactionId::new(Timestamp::from_unix_ms(ms), 0);
        let (closed, open, durable) = (id(4), id(5), Watermark::new(Some(id(5))));
        let request_hash = RequestHash::NONE;
        let committed = Finish::Committed { request_hash };
        let read_only = Finish::ReadOnly { request_hash };
        let aborted = Finish::Aborted { reason: "".into() };
        for (transaction, finish, expected) in [
            (open, None, Ok(())),
            (closed, None, Err(RecoveryConflict::Closed)),
            (open, Some(&committed), Err(RecoveryConflict::Committed)),
            (closed, Some(&committed), Err(RecoveryConflict::Committed)),
            (closed, Some(&aborted), Ok(())),
            (closed, Some(&read_only), Ok(())),
        ] {
            let found = check_unpromised(transaction, finish, durable);
            assert_eq!(found, expected, "{finish:?} of {transaction}");
        }
    }
}
