//! The gRPC handlers of the bank's own service.

use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_participant::Enlistment;

use super::accounts::Refusal;
use super::{Bank, BankError, Change};
use crate::wire::{self, bank_server};

impl From<BankError> for Status {
    fn from(error: BankError) -> Self {
        Self::internal(error.to_string())
    }
}

impl From<Refusal> for Status {
    fn from(refusal: Refusal) -> Self {
        Self::failed_precondition(refusal.to_string())
    }
}

#[tonic::async_trait]
impl bank_server::Bank for Bank {
    async fn open_accounts(
        &self,
        request: Request<wire::OpenAccountsRequest>,
    ) -> Result<Response<wire::OpenAccountsReply>, Status> {
        let wire::OpenAccountsRequest { accounts, balance } = request.into_inner();
        self.open_accounts(accounts, balance).await?;
        Ok(Response::new(wire::OpenAccountsReply {}))
    }

    async fn change_plainly(
        &self,
        request: Request<wire::ChangePlainlyRequest>,
    ) -> Result<Response<wire::ChangePlainlyReply>, Status> {
        let (id, change) = read_plain_change(&request.into_inner())?;
        self.change_plainly(id, change).await??;
        Ok(Response::new(wire::ChangePlainlyReply {}))
    }

    async fn change_in_two_phases(
        &self,
        _: Request<wire::ChangePlainlyRequest>,
    ) -> Result<Response<wire::ChangePlainlyReply>, Status> {
        Err(Status::unimplemented(
            "this bank has no database that could prepare a change; choose one with --bank",
        ))
    }

    async fn change_within(
        &self,
        request: Request<wire::ChangeWithinRequest>,
    ) -> Result<Response<wire::ChangeWithinReply>, Status> {
        let enlistment = Enlistment::of(&request)?.clone();
        let wire::ChangeWithinRequest { account, amount } = request.into_inner();
        enlistment.join(Change { account, amount }.encode()).await?;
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
        let totals = summing
            .await
            .map_err(|ended| Status::internal(ended.to_string()))??;
        Ok(Response::new(wire::GetTotalsReply {
            balance: totals.balance,
            changes: totals.changes,
        }))
    }
}

/// The id and the change of a call without a transaction.
pub(super) fn read_plain_change(
    request: &wire::ChangePlainlyRequest,
) -> Result<(TransactionId, Change), Status> {
    let id = <[u8; 16]>::try_from(request.id.as_ref())
        .ok()
        .and_then(|id| TransactionId::from_u128(u128::from_be_bytes(id)).ok())
        .ok_or_else(|| Status::invalid_argument("field id: expected the 16 bytes of a UUIDv7"))?;
    let change = Change {
        account: request.account,
        amount: request.amount,
    };
    Ok((id, change))
}
