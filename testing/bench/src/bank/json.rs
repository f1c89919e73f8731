//! Changes in JSON, which is the only form that a transaction over HTTP can have.

use bytes::Bytes;
use reference_bank::Operation;
use reference_bank::bank::Bank;
use serde::{Deserialize, Serialize};
use unanimo_core::TransactionId;
use unanimo_participant::{Durable, Preparation, ResourceError, ResourceManager};

use super::to_operation;
use super::work::Work;

/// Adds a signed amount to an account.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct JsonChange {
    pub(crate) account: u32,
    pub(crate) amount: i64,
}

/// Reads a [`JsonChange`]. `None` for a bank's own operations, none of which begins with a brace.
pub(super) fn read_change(operation: &[u8]) -> Option<Operation> {
    if !operation.starts_with(b"{") {
        return None;
    }
    let JsonChange { account, amount } = serde_json::from_slice(operation).ok()?;
    to_operation(account, amount).ok()
}

/// A bank on files that takes a [`JsonChange`] beside its own operations, and does its [`Work`] for each.
pub(super) struct JsonBank(pub(super) Bank, pub(super) Work);

impl ResourceManager for JsonBank {
    async fn prepare(&self, id: TransactionId, operation: Bytes) -> Result<Preparation, ResourceError> {
        let operation = read_change(&operation).map_or(operation, |change| change.encode());
        self.1.perform().await;
        self.0.prepare(id, operation).await
    }

    async fn commit(&self, id: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.0.commit(id, redo).await
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        self.0.sync().await
    }

    async fn abort(&self, id: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.0.abort(id, redo).await
    }

    async fn restore(&self, id: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        self.0.restore(id, redo).await
    }

    fn waits_for_locks(&self) -> bool {
        false
    }
}
