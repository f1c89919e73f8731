//! Serves the cells, for transactions and for the collection of evidence.

use std::sync::Arc;
use std::time::SystemTime;

use tonic::{Request, Response, Status};
use unanimo_core::TransactionId;
use unanimo_participant::{Enlistment, Participant};

use super::backend::{Backend, BoxError};
use super::nested::OtherStores;
use super::reply_log::ReplyLog;
use crate::wire::{self, store_server::Store};

#[derive(Clone)]
pub(super) struct StoreService<B> {
    pub(super) backend: B,
    pub(super) participant: Participant,
    pub(super) others: OtherStores,
    pub(super) replies: Arc<ReplyLog>,
}

#[tonic::async_trait]
impl<B: Backend> Store for StoreService<B> {
    async fn execute(
        &self,
        request: Request<wire::ExecuteRequest>,
    ) -> Result<Response<wire::ExecuteReply>, Status> {
        let enlistment = Enlistment::of(&request)?.clone();
        let wire::ExecuteRequest { steps, onward } = request.into_inner();
        let mut read = self.backend.join(&enlistment, steps).await?;
        read.extend(self.others.call(&enlistment, onward).await?);
        Ok(Response::new(wire::ExecuteReply { read }))
    }

    async fn list_effects(
        &self,
        request: Request<wire::ListEffectsRequest>,
    ) -> Result<Response<wire::ListEffectsReply>, Status> {
        let after = request.into_inner().after;
        let after: Option<TransactionId> = match after.as_str() {
            "" => None,
            text => Some(transaction_of("after", text)?),
        };
        let effects = self.backend.list_effects(after).await.map_err(internal)?;
        Ok(Response::new(wire::ListEffectsReply { effects }))
    }

    async fn list_cells(
        &self,
        request: Request<wire::ListCellsRequest>,
    ) -> Result<Response<wire::ListCellsReply>, Status> {
        let after = request.into_inner().after;
        let cells = self.backend.list_cells(&after).await.map_err(internal)?;
        Ok(Response::new(wire::ListCellsReply { cells }))
    }

    async fn get_status(
        &self,
        _: Request<wire::GetStatusRequest>,
    ) -> Result<Response<wire::GetStatusReply>, Status> {
        let statistics = self.participant.statistics();
        Ok(Response::new(wire::GetStatusReply {
            registered: statistics.registered,
            in_flight: statistics.in_flight as u64,
            in_doubt: statistics.in_doubt as u64,
            violations: statistics.violations,
            holding: self.backend.count_holding().await.map_err(internal)?,
            wall_clock_unix_ms: wall_clock_unix_ms(),
        }))
    }

    async fn settle(
        &self,
        request: Request<wire::SettleRequest>,
    ) -> Result<Response<wire::SettleReply>, Status> {
        let transaction = transaction_of("transaction", &request.into_inner().transaction)?;
        let settled = self.participant.settle_branch(transaction).await;
        settled.map_err(|error| Status::failed_precondition(error.to_string()))?;
        // The outcome is recorded as a commit, because faults call `Settle` only for committed transactions.
        self.replies.note_end(transaction, true);
        Ok(Response::new(wire::SettleReply {}))
    }
}

fn wall_clock_unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

fn transaction_of(field: &str, text: &str) -> Result<TransactionId, Status> {
    text.parse()
        .map_err(|error| Status::invalid_argument(format!("field {field}: {error}")))
}

fn internal(error: BoxError) -> Status {
    Status::internal(unanimo_core::error_chain(&*error))
}
