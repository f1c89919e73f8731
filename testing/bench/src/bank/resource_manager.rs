//! The bank's implementation of the participant library's resource manager.

use bytes::Bytes;
use unanimo_core::TransactionId;
use unanimo_participant::{Durable, Preparation, ResourceError, ResourceManager};

use super::{Bank, BankError, Change};

impl ResourceManager for Bank {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let refused = |reason: String| Ok(Preparation::No { reason });
        let change = match Change::decode(&operation) {
            Ok(change) => change,
            Err(malformed) => return refused(malformed.to_string()),
        };
        match self.accounts().promise(transaction, change)? {
            Ok(()) => Ok(Preparation::Yes { redo: operation }),
            Err(refusal) => refused(refusal.to_string()),
        }
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        self.accounts().commit(transaction, read_redo(&redo)?)?;
        Ok(Durable::AfterSync)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        Ok(self.sync().await?)
    }

    async fn abort(&self, transaction: TransactionId, _redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.accounts().release(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        Ok(self.accounts().restore_promise(transaction, read_redo(&redo)?)?)
    }
}

fn read_redo(redo: &[u8]) -> Result<Change, BankError> {
    Change::decode(redo).map_err(|error| BankError::Damaged {
        what: format!("cannot decode redo: {error}"),
    })
}
