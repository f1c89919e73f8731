//! The gRPC service of a bank on files, with its plain calls.

use reference_bank::bank::Bank;
use reference_bank::holds::Refusal;
use reference_bank::{BankError, Cents, MAX_PAGE, Operation};
use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_participant::Enlistment;

use super::plain_sql::failed;
use super::{to_account, to_operation};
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
    async fn open_accounts(
        &self,
        request: Request<wire::OpenAccountsRequest>,
    ) -> Result<Response<wire::OpenAccountsReply>, Status> {
        let wire::OpenAccountsRequest { accounts, balance } = request.into_inner();
        let balance =
            Cents::new(balance).ok_or_else(|| Status::invalid_argument("the balance is too large"))?;
        let accounts = (0..accounts).map(|number| Ok((to_account(number)?, balance)));
        for page in accounts.collect::<Result<Vec<_>, Status>>()?.chunks(MAX_PAGE) {
            self.load(page).await.map_err(failed)?;
        }
        Ok(Response::new(wire::OpenAccountsReply {}))
    }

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

    async fn get_totals(
        &self,
        _: Request<wire::GetTotalsRequest>,
    ) -> Result<Response<wire::GetTotalsReply>, Status> {
        let bank = self.clone();
        // Runs on a blocking thread, because reading millions of changes would stall a worker for longer than
        // the keepalive timeout.
        let summing = tokio::task::spawn_blocking(move || bank.totals());
        let totals = summing.await.map_err(failed)?.map_err(failed)?;
        Ok(Response::new(wire::GetTotalsReply {
            balance: totals.balance.try_into().map_err(failed)?,
            changes: totals.ledger_entries,
        }))
    }
}

/// The id and the operation of a call without a transaction.
pub(super) fn read_plain_change(
    request: &wire::ChangePlainlyRequest,
) -> Result<(TransactionId, Operation), Status> {
    let id = <[u8; 16]>::try_from(request.id.as_ref())
        .ok()
        .and_then(|id| TransactionId::from_u128(u128::from_be_bytes(id)).ok())
        .ok_or_else(|| Status::invalid_argument("field id: expected the 16 bytes of a UUIDv7"))?;
    Ok((id, to_operation(request.account, request.amount)?))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use unanimo_core::Timestamp;
    use unanimo_table::{Checkpointer, MemoryTable};

    use super::*;
    use crate::bank::BANK;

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
