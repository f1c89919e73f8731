//! Cleans up after earlier runs of a participant with a data folder, which leave connections, promises and
//! marks at its database server. A mark is a row that records a commit, so that a repeated commit is
//! recognised.

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OnceCell;
use unanimo_core::TransactionId;

use crate::ResourceError;

/// The clean-up after earlier runs. Each step succeeds once; a failed step is retried by the next call.
#[derive(Default)]
pub struct EarlierRuns {
    connections_ended: OnceCell<()>,
    /// Transactions that were unfinished at the start.
    unfinished: Mutex<Vec<TransactionId>>,
    marks_deleted: OnceCell<()>,
}

impl EarlierRuns {
    /// Ends the connections of earlier runs. Call it after the participant has locked its data folder.
    /// Otherwise a second process that was started by mistake would end the connections of the first one.
    ///
    /// # Errors
    ///
    /// The error of `end_connections`.
    pub async fn take_over<F>(&self, end_connections: impl FnOnce() -> F) -> Result<(), ResourceError>
    where
        F: Future<Output = Result<(), ResourceError>>,
    {
        self.connections_ended
            .get_or_try_init(end_connections)
            .await
            .copied()
    }

    /// Whether [`take_over`](Self::take_over) has succeeded.
    pub fn has_taken_over(&self) -> bool {
        self.connections_ended.initialized()
    }

    /// Adds a restored promise. Its mark is kept, because its commit may be retried.
    pub fn add_unfinished(&self, transaction: TransactionId) {
        self.unfinished().push(transaction);
    }

    /// Deletes the marks of earlier runs. `delete_marks` gets the transactions whose marks it must keep.
    ///
    /// # Errors
    ///
    /// The error of `delete_marks`.
    pub async fn clean_up<F>(
        &self,
        delete_marks: impl FnOnce(Vec<TransactionId>) -> F,
    ) -> Result<(), ResourceError>
    where
        F: Future<Output = Result<(), ResourceError>>,
    {
        let delete = || {
            let unfinished = self.unfinished().clone();
            delete_marks(unfinished)
        };
        self.marks_deleted.get_or_try_init(delete).await.copied()
    }

    fn unfinished(&self) -> MutexGuard<'_, Vec<TransactionId>> {
        self.unfinished.lock()
    }
}
