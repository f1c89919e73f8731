//! Keys and values of the branch table: finished branches, the bookmark, and recorded failures.

use std::collections::BTreeMap;
use std::sync::Arc;

use unanimo_core::{Branch, BranchPhase, Finish, TransactionId};
use unanimo_journal::Sequence;
use unanimo_proto::storage::{
    Bookmark, decode_bookmark, decode_finished_branch, encode_bookmark, encode_finished_branch,
};
use unanimo_table::{Batch, Table, TableError};

use crate::StopReason;

/// Length of a transaction's key. No other key has this length.
const TRANSACTION_BYTES: usize = 16;

/// Key under which the table stores the sequence number of the last journal record that it covers.
const COMPLETE: &[u8] = b"complete";

/// Key of the bookmark. It sorts before the transactions' keys. If it sorted after them, it would share the
/// block that every batch changes, and be rewritten with each batch.
const BOOKMARK: &[u8] = b"\0bookmark";

/// Prefix of the keys for failures that branches caused; the transaction's key follows.
const FAILURE: &[u8] = b"\0failure/";

/// The exclusive upper bound of the failures' keys.
const FAILURES_END: &[u8] = b"\0failure0";

/// Batch size for dropping closed branches: large enough to amortize the cost, and small enough not to stall
/// other writes.
const DROPPED_PER_BATCH: usize = 1024;

/// Index of finished branches, so that late and repeated messages get the original answer.
///
/// It has only records that are durable in the journal, and each batch names the last journal record that the
/// table covers. So replay restores all entries that the table loses in a crash.
#[derive(Clone)]
pub(crate) struct BranchTable {
    table: Arc<dyn Table>,
}

/// A finished branch to be stored.
pub(crate) struct FinishedBranch {
    pub(crate) sequence: Sequence,
    pub(crate) transaction: TransactionId,
    value: Vec<u8>,
}

impl FinishedBranch {
    /// The branch whose outcome is recorded at `sequence`. None if it has not finished, or leaves no record.
    pub(crate) fn new(sequence: Sequence, branch: &Branch) -> Option<Self> {
        Some(Self {
            sequence,
            transaction: branch.transaction(),
            value: encode_finished_branch(branch)?,
        })
    }
}

impl BranchTable {
    pub(crate) fn new(table: Arc<dyn Table>) -> Self {
        Self { table }
    }

    /// The last journal record that the table covers: it has every branch that finished up to there.
    pub(crate) fn covered(&self) -> Result<Sequence, TableError> {
        let number = self.table.get(COMPLETE)?;
        // A value of another length is damaged; reading the whole journal is always correct.
        let number = number.and_then(|value| <[u8; 8]>::try_from(value).ok());
        Ok(number.map_or(Sequence::BEFORE_FIRST, |bytes| {
            Sequence::new(u64::from_be_bytes(bytes))
        }))
    }

    /// The finished branch of this transaction, if the table has it.
    pub(crate) fn branch(&self, transaction: TransactionId) -> Result<Option<Branch>, StopReason> {
        let value = self.table.get(&key(transaction)).map_err(StopReason::storage)?;
        value
            .map(|value| decode_finished_branch(transaction, &value))
            .transpose()
            .map_err(StopReason::storage)
    }

    /// As [`branch`](Self::branch), for recovery, where an unreadable value counts as absent because the
    /// journal still has the outcome.
    pub(crate) fn finish(&self, transaction: TransactionId) -> Result<Option<Finish>, TableError> {
        let value = self.table.get(&key(transaction))?;
        let branch = value.and_then(|value| decode_finished_branch(transaction, &value).ok());
        Ok(branch.map(|branch| match branch.phase() {
            BranchPhase::Finished(finish) => finish.clone(),
            phase => unreachable!("the table stores finished branches only, not {phase:?}"),
        }))
    }

    /// Stores the branches, and records that the table covers the journal up to `complete`.
    pub(crate) fn put(&self, finished: &[FinishedBranch], complete: Sequence) -> Result<(), TableError> {
        let mut batch = Batch::new();
        for branch in finished {
            batch.put(key(branch.transaction), branch.value.as_slice());
        }
        batch.put(COMPLETE, complete.get().to_be_bytes());
        self.table.apply(batch)
    }

    /// The position from which a start reads the journal, if one is stored. An unreadable bookmark counts as
    /// absent, because a full replay is always correct.
    pub(crate) fn bookmark(&self) -> Result<Option<Bookmark>, TableError> {
        let bookmark = self.table.get(BOOKMARK)?;
        Ok(bookmark.and_then(|value| decode_bookmark(&value).ok()))
    }

    /// Replaces the bookmark. The table has to cover the journal up to it.
    pub(crate) fn put_bookmark(&self, bookmark: &Bookmark) -> Result<(), TableError> {
        let mut batch = Batch::new();
        batch.put(BOOKMARK, encode_bookmark(bookmark));
        self.table.apply(batch)
    }

    /// Drops a batch of branches below the watermark, beginning at the key `from`. Returns the key at which
    /// the next batch begins, or None if no branch is left to drop.
    pub(crate) fn drop_below(
        &self,
        below: TransactionId,
        from: &[u8],
    ) -> Result<Option<Vec<u8>>, TableError> {
        let entries = self.table.scan(from, Some(&key(below)), DROPPED_PER_BATCH)?;
        let Some((last, _)) = entries.last() else {
            return Ok(None);
        };
        let mut next = last.clone();
        next.push(0);
        let mut batch = Batch::new();
        for (key, _) in entries {
            if key.len() == TRANSACTION_BYTES {
                batch.remove(key);
            }
        }
        self.table.apply(batch)?;
        Ok(Some(next))
    }

    /// Records that the resource manager failed because of these branches, so that the next start does not
    /// fail for the same reason.
    pub(crate) fn put_failures(
        &self,
        failures: impl Iterator<Item = (TransactionId, String)>,
    ) -> Result<(), TableError> {
        let mut batch = Batch::new();
        for (transaction, error) in failures {
            batch.put([FAILURE, &key(transaction)].concat(), error.as_bytes());
        }
        self.table.apply(batch)
    }

    pub(crate) fn remove_failure(&self, transaction: TransactionId) -> Result<(), TableError> {
        let mut batch = Batch::new();
        batch.remove([FAILURE, &key(transaction)].concat());
        self.table.apply(batch)
    }

    /// The recorded failures. Deletes and omits each failure for which `is_over` returns true.
    pub(crate) fn failures(
        &self,
        is_over: impl Fn(TransactionId) -> bool,
    ) -> Result<BTreeMap<TransactionId, String>, TableError> {
        let noted = self.table.scan(FAILURE, Some(FAILURES_END), usize::MAX)?;
        let (mut failures, mut batch) = (BTreeMap::new(), Batch::new());
        for (key, error) in noted {
            let bytes = key
                .strip_prefix(FAILURE)
                .and_then(|bytes| <[u8; TRANSACTION_BYTES]>::try_from(bytes).ok());
            let transaction =
                bytes.and_then(|bytes| TransactionId::from_u128(u128::from_be_bytes(bytes)).ok());
            match transaction {
                Some(transaction) if !is_over(transaction) => {
                    failures.insert(transaction, String::from_utf8_lossy(&error).into_owned());
                }
                Some(_) | None => _ = batch.remove(key),
            }
        }
        if !batch.is_empty() {
            self.table.apply(batch)?;
        }
        Ok(failures)
    }

    /// Returns when everything that was stored is on disk.
    pub(crate) fn checkpoint(&self) -> Result<(), TableError> {
        self.table.checkpoint()
    }
}

fn key(transaction: TransactionId) -> [u8; TRANSACTION_BYTES] {
    transaction.as_u128().to_be_bytes()
}
