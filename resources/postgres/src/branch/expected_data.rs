//! The commits that a server must have after a failover. Only for a participant with a data folder.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use unanimo_participant::TransactionId;

/// Maximum number of stored commits. Each is kept until its mark is deleted. The newest commits suffice, because an asynchronous standby
/// can lack only the tail of the log.
const MAX_COMMITS: usize = 65_536;

/// The expected commits of a server after a failover. The expected promises are in [`Branches`](crate::branch::branches::Branches).
#[derive(Default)]
pub(crate) struct ExpectedData {
    /// The timeline of the last server that had all expected data. Empty before the first connection.
    pub(crate) timeline: tokio::sync::Mutex<String>,
    /// Commits of this run whose marks exist.
    commits: Mutex<BTreeSet<TransactionId>>,
}

impl ExpectedData {
    pub(crate) fn commit(&self, transaction: TransactionId) {
        let mut commits = self.commits();
        commits.insert(transaction);
        if commits.len() > MAX_COMMITS {
            commits.pop_first();
        }
    }

    /// Removes these commits. Called before their marks are deleted.
    pub(crate) fn forget(&self, transactions: &[TransactionId]) {
        let mut commits = self.commits();
        for transaction in transactions {
            commits.remove(transaction);
        }
    }

    pub(crate) fn commits(&self) -> MutexGuard<'_, BTreeSet<TransactionId>> {
        self.commits.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
