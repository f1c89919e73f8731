//! A bank on files, with its plain calls.

use bytes::Bytes;
use reference_bank::bank::Bank;
use reference_bank::holds::Refusal;
use reference_bank::{BankError, Operation};
use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_participant::{Durable, Enlistment, Preparation, ResourceError, ResourceManager};

use super::operations::{read_change, read_plain_change, to_operation};
use super::plain_sql::failed;
use super::work::Work;
use crate::wire::{self, bank_server};

/// Applies an operation without a transaction, and returns when it is on disk. Idempotent by id.
async fn apply_plainly(
    bank: &Bank,
    id: TransactionId,
    operation: Operation,
) -> Result<Result<(), Refusal>, BankError> {
    match bank.promise(id, operation) {
        Ok(Ok(())) => bank.apply(id, operation)?,
        Ok(Err(refusal)) => return Ok(Err(refusal)),
        // A repeated call syncs too, because the first one may not be on disk yet.
        Err(BankError::PrepareAfterCommit { .. }) => {}
        Err(error) => return Err(error),
    }
    bank.sync_books().await.map(Ok)
}

#[tonic::async_trait]
impl bank_server::Bank for Bank {
    async fn change_plainly(
        &self,
        request: Request<wire::ChangePlainlyRequest>,
    ) -> Result<Response<wire::ChangePlainlyReply>, Status> {
        let (id, operation) = read_plain_change(&request.into_inner())?;
        let applied = apply_plainly(self, id, operation).await.map_err(failed)?;
        applied.map_err(|refusal| Status::failed_precondition(refusal.to_string()))?;
        Ok(Response::new(wire::ChangePlainlyReply {}))
    }

    async fn change_within(
        &self,
        request: Request<wire::ChangeWithinRequest>,
    ) -> Result<Response<wire::ChangeWithinReply>, Status> {
        let enlistment = Enlistment::of(&request)?.clone();
        let wire::ChangeWithinRequest { account, amount } = request.into_inner();
        enlistment.join(to_operation(account, amount)?.encode()).await?;
        Ok(Response::new(wire::ChangeWithinReply {}))
    }
}

/// A bank on files that takes changes in JSON beside its own operations, and does its [`Work`] for each.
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use reference_bank::Cents;
    use unanimo_core::Timestamp;
    use unanimo_table::{Checkpointer, MemoryTable};

    use super::*;
    use crate::bank::operations::{BANK, to_account};

    fn id(number: u128) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(1), number)
    }

    fn change(amount: i64) -> Operation {
        to_operation(1, amount).unwrap()
    }

    fn open(table: &MemoryTable) -> Bank {
        let (checkpointer, writer) = Checkpointer::new(Arc::new(table.clone()));
        drop(writer.spawn().unwrap());
        Bank::new(BANK, Arc::new(table.clone()), checkpointer)
    }

    /// A bank whose account 1 has 100.
    async fn new_bank(table: &MemoryTable) -> Bank {
        let bank = open(table);
        let account = (to_account(1).unwrap(), Cents::new(100).unwrap());
        bank.load(&[account]).await.unwrap();
        bank
    }

    #[tokio::test]
    async fn a_plain_change_is_idempotent_and_respects_holds() {
        let bank = new_bank(&MemoryTable::new()).await;
        let apply = async |number, operation| apply_plainly(&bank, id(number), operation).await.unwrap();
        assert_eq!(bank.promise(id(1), change(-70)).unwrap(), Ok(()));
        assert!(apply(2, change(-31)).await.is_err());
        for _ in 0..2 {
            assert_eq!(apply(2, change(-30)).await, Ok(()));
            assert_eq!(bank.totals().unwrap().balance, 70);
        }
        assert!(apply(3, change(-1)).await.is_err());
        let account = to_account(2).unwrap();
        assert_eq!(
            apply(3, to_operation(2, 1).unwrap()).await,
            Err(Refusal::UnknownAccount { account })
        );
    }

    #[tokio::test]
    async fn a_durable_balance_includes_only_recorded_changes() {
        let table = MemoryTable::new();
        let bank = new_bank(&table).await;
        bank.apply(id(1), change(-70)).unwrap();
        // The balance that this change writes includes the change of transaction 1.
        apply_plainly(&bank, id(2), change(-10)).await.unwrap().unwrap();
        table.crash(1);
        let again = open(&table);
        assert_eq!(again.totals().unwrap().balance, 20);
        for (number, amount) in [(1, -70), (2, -10)] {
            again.apply(id(number), change(amount)).unwrap();
        }
        assert_eq!(again.totals().unwrap().balance, 20);
    }
}
