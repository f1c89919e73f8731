//! Backups, and transactions that a lost cluster may have decided.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use tonic::{Request, Response, Status};
use unanimo_proto::v1::resolve_transaction_request::Decision;
use unanimo_proto::{ErrorReason, MalformedMessage, Outcome, transaction_from_wire, v1, with_retry_after};

use super::transactions::check_reason;
use super::{AdminService, bad_state, malformed};
use crate::driver::{BackupRefusal, ResolveError};
use crate::service::GrpcResult;

/// Retry hint once the limit of concurrent backups is reached.
const BACKUP_RETRY: Duration = Duration::from_secs(10);

pub(super) type BackupStream = BoxStream<'static, Result<v1::BackupPiece, Status>>;

impl From<BackupRefusal> for Status {
    fn from(refusal: BackupRefusal) -> Self {
        match refusal {
            BackupRefusal::Driver(error) => error.into(),
            BackupRefusal::TooMany { .. } => {
                with_retry_after(ErrorReason::Overloaded, refusal.to_string(), BACKUP_RETRY)
            }
        }
    }
}

impl From<ResolveError> for Status {
    fn from(error: ResolveError) -> Self {
        match error {
            ResolveError::Driver(error) => error.into(),
            other => bad_state(other),
        }
    }
}

impl AdminService {
    pub(super) async fn backup(&self, cluster: &str) -> GrpcResult<BackupStream> {
        self.check(cluster)?;
        let pieces = self.driver.backup().await?;
        let pieces = pieces.map(|piece| match piece {
            Ok(data) => Ok(v1::BackupPiece { data: data.into() }),
            Err(error) => Err(bad_state(format!("the backup ended early: {error}"))),
        });
        Ok(Response::new(pieces.boxed()))
    }

    pub(super) async fn resolve_transaction(
        &self,
        request: Request<v1::ResolveTransactionRequest>,
    ) -> GrpcResult<v1::ResolveTransactionReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        check_reason(&request.reason)?;
        let transaction = transaction_from_wire(&request.transaction)?;
        let commits = match request.decision() {
            Decision::Commit => true,
            Decision::Abort => false,
            Decision::Unspecified => {
                return Err(malformed(MalformedMessage::Missing { field: "decision" }));
            }
        };
        let decision = self.driver.resolve(transaction, commits).await?;
        Ok(Response::new(v1::ResolveTransactionReply {
            cluster: self.cluster(),
            outcome: Some(Outcome(decision).into()),
        }))
    }
}
