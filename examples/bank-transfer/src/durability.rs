//! How a bank's books reach the disk.
//!
//! By default a `sync` waits for a checkpoint of the table. A bank that syncs very often can append its new
//! ledger entries to a write-ahead log instead, as the benchmark does.

use unanimo_participant::TransactionId;
use unanimo_table::Checkpointer;

use crate::{BankError, Operation};

/// Receives the result of a sync. After an error it is unknown what is on disk.
pub type SyncCallback = Box<dyn FnOnce(Result<(), BankError>) + Send>;

/// Makes ledger entries and their balances durable.
pub trait Durability: Send + Sync {
    /// Calls `done` once these entries, and those of all earlier calls, survive a crash. The entries are in
    /// the table already, and there may be none.
    ///
    /// The bank is locked during this call, and a successful `done` locks it too. So the call must neither
    /// wait for the disk nor report success itself.
    fn start_sync(&self, entries: &[(TransactionId, Operation)], done: SyncCallback)
    -> Result<(), BankError>;
}

impl Durability for Checkpointer {
    fn start_sync(&self, _: &[(TransactionId, Operation)], done: SyncCallback) -> Result<(), BankError> {
        self.durable(move |result| done(result.map_err(BankError::from)));
        Ok(())
    }
}
