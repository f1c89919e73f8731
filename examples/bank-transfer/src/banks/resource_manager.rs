//! The bank's implementation of the participant library's resource manager.

use bytes::Bytes;
use unanimo_core::TransactionId;
use unanimo_participant::{Durable, LockHolder, Preparation, ResourceError, ResourceManager};

use super::bank_request::{BankRequest, Redo};
use crate::{Bank, BankError};

impl ResourceManager for Bank {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        Ok(match BankRequest::decode(&operation) {
            Ok(BankRequest::Move(operation)) => self.prepare_move(transaction, operation).await?,
            Ok(BankRequest::Check { account, at_least }) => self.check(account, at_least).await?,
            Ok(BankRequest::Audit { cut }) => self.prepare_audit(transaction, cut).await?,
            Err(malformed) => Preparation::No {
                reason: malformed.to_string(),
            },
        })
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let newly_applied = match read_redo(transaction, &redo)? {
            Redo::Move(operation) => self.apply(transaction, operation)?.then_some(operation),
            Redo::Audited { total } => {
                self.apply_audit(transaction, total)?;
                None
            }
        };
        if let Some(operation) = newly_applied {
            let bank = self.clone();
            self.checkpointer.durable_soon(move |result| {
                // `sync` reports a failure.
                if result.is_ok() {
                    bank.settle(operation);
                }
            });
        }
        // The initiator waits for this call, but not for the checkpoint: after a crash the participant's
        // journal has the redo.
        Ok(Durable::AfterSync)
    }

    async fn sync(&self) -> Result<(), ResourceError> {
        Ok(self.checkpointer.wait_durable().await.map_err(BankError::from)?)
    }

    async fn abort(&self, transaction: TransactionId, _redo: Option<Bytes>) -> Result<(), ResourceError> {
        self.release(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, redo: Bytes) -> Result<(), ResourceError> {
        Ok(self.restore_holds(transaction, read_redo(transaction, &redo)?)?)
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        let holders = self.holders_for(transaction).into_iter();
        Ok(holders.map(LockHolder::Transaction).collect())
    }
}

fn read_redo(transaction: TransactionId, redo: &[u8]) -> Result<Redo, BankError> {
    Redo::decode(redo).map_err(|error| BankError::Mismatch {
        what: format!("cannot decode the redo of {transaction}: {error}"),
    })
}
