//! The interface of every table.

use crate::{Batch, TableError};

/// A key and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

/// A persistent ordered map from byte strings to byte strings.
///
/// Applied batches are visible immediately, and durable after the next [`checkpoint`](Table::checkpoint).
/// After a crash the table has all batches up to the last checkpoint, and possibly some of the next ones:
/// complete batches, without a gap.
///
/// After the first error of a write or a checkpoint it is unknown what is on disk, so every later call
/// returns [`TableError::Failed`], and the process must stop serving (R10).
pub trait Table: Send + Sync + 'static {
    /// The value of `key`, or `None` if it has none.
    ///
    /// # Errors
    ///
    /// [`TableError::TooLarge`] and [`TableError::EmptyKey`] for a key that no table can hold, and
    /// [`TableError::Failed`].
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError>;

    /// Applies the batch atomically. It is visible to every `get` and `scan` that starts after this call, and
    /// durable only when a checkpoint that starts after this call has returned.
    ///
    /// # Errors
    ///
    /// [`TableError::TooLarge`] and [`TableError::EmptyKey`] change nothing. After [`TableError::Failed`] the
    /// batch may or may not be in the table at the next opening.
    fn apply(&self, batch: Batch) -> Result<(), TableError>;

    /// At most `limit` entries from `from` (inclusive) until `until` (exclusive; to the end of the table if
    /// `None`), in key order. A call sees one state of the table, never half a batch. For the next page pass
    /// the last key followed by a zero byte; for the first page `from` may be empty.
    ///
    /// # Errors
    ///
    /// [`TableError::Failed`].
    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError>;

    /// Returns when everything that was applied before the call is on disk. Blocks during a sync; with a
    /// [`Checkpointer`](crate::Checkpointer), concurrent callers share one.
    ///
    /// # Errors
    ///
    /// [`TableError::Failed`]: only the batches up to the last successful checkpoint are certainly durable.
    fn checkpoint(&self) -> Result<(), TableError>;
}
