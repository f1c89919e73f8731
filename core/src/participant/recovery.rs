//! Derives recovered branches from the journal's records.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::mutants::{self, Mutant};
use crate::record::Contradiction;
use crate::{Branch, Position, Record, TransactionId};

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

    /// Removes the finished branches, so that memory does not grow with the journal. If later records name the same transactions, the
    /// driver has to check them for contradictions itself.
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
    /// The redo data of a branch in doubt; otherwise `None`. The resource manager restores its holds from this data before the participant
    /// serves requests (R3).
    pub fn redo_to_restore(&self) -> Option<&Bytes> {
        let promise = self.branch.in_doubt()?;
        (!mutants::is_on(Mutant::M19)).then_some(&promise.redo)
    }
}
