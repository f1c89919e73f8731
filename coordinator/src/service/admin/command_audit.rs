//! Records each command of an operator, with its result, in the audit trail.

use std::error::Error as _;
use std::time::Duration;

use tokio::time::timeout;
use tonic::{Code, Request, Response};
use unanimo_core::access::Call;
use unanimo_proto::storage::decode_audit_entry;
use unanimo_proto::v1::{self, admin_server::Admin};
use unanimo_proto::{ErrorReason, audit_entry_to_wire, reason_of};

use super::recovery::BackupStream;
use super::{AdminService, IndefiniteMarker, malformed, setting_error_status};
use crate::driver::{CommandFailure, Driver};
use crate::service::GrpcResult;
use crate::service::access::{caller_name, is_node};

/// Maximum time that a reply waits for its audit entry to be recorded. Without a leader the entry is recorded
/// later.
const MAX_REPLY_DELAY: Duration = Duration::from_secs(1);

/// [`AdminService`] with an audit trail.
pub(crate) struct AuditedAdmin {
    admin: AdminService,
    driver: Driver,
}

/// Drop guard: records a command whose result is unknown.
struct RunningCommand {
    driver: Driver,
    /// The caller and the command. None once the result is known.
    command: Option<(String, String)>,
    is_by_node: bool,
}

impl AuditedAdmin {
    pub(crate) fn new(admin: AdminService, driver: Driver) -> Self {
        Self { admin, driver }
    }

    fn begin<Q>(&self, call: Call, request: &Request<Q>, arguments: &str) -> RunningCommand {
        let caller = caller_name(request.extensions());
        let command = format!("{call} {arguments}").trim_end().to_owned();
        RunningCommand {
            driver: self.driver.clone(),
            command: Some((caller, command)),
            is_by_node: is_node(request.extensions()),
        }
    }
}

impl RunningCommand {
    async fn end<A>(mut self, reply: GrpcResult<A>) -> GrpcResult<A> {
        if let Some((caller, command)) = self.command.take() {
            let failure = failure(&reply);
            // A node's refused commands are not audited: a node that is listed at a wrong address keeps
            // retrying until an operator corrects the address.
            if self.is_by_node && matches!(failure, Some(CommandFailure::Refused(_))) {
                return reply;
            }
            let recording = self.driver.audit(caller, command, failure);
            // An error reply does not wait for its audit entry, because the wait would hold the connection.
            if let Some(recording) = recording.filter(|_| reply.is_ok()) {
                drop(timeout(MAX_REPLY_DELAY, recording).await);
            }
        }
        reply
    }
}

/// Why a command failed, or why its outcome is unknown.
fn failure<A>(reply: &GrpcResult<A>) -> Option<CommandFailure<'_>> {
    let error = reply.as_ref().err()?;
    if error.code() == Code::PermissionDenied {
        return Some(CommandFailure::Forbidden(error.message()));
    }
    let is_unknown = match reason_of(error) {
        None | Some(ErrorReason::OutcomeUnknown | ErrorReason::StorageFailed) => true,
        Some(_) => error.source().is_some_and(|cause| cause.is::<IndefiniteMarker>()),
    };
    Some(match is_unknown {
        true => CommandFailure::Unknown(error.message()),
        false => CommandFailure::Refused(error.message()),
    })
}

/// Records a command whose caller has disconnected, because a membership change continues after the
/// disconnect.
impl Drop for RunningCommand {
    fn drop(&mut self) {
        // A runtime that shuts down drops its tasks and spawns no new ones.
        let is_running = tokio::runtime::Handle::try_current().is_ok();
        if let Some((caller, command)) = self.command.take().filter(|_| is_running) {
            let left =
                "the call was cancelled before the result was known; the command may have taken effect";
            let failure = CommandFailure::Unknown(left);
            drop(self.driver.audit(caller, command, Some(failure)));
        }
    }
}

#[tonic::async_trait]
impl Admin for AuditedAdmin {
    type BackupStream = BackupStream;

    async fn get_status(&self, request: Request<v1::GetStatusRequest>) -> GrpcResult<v1::GetStatusReply> {
        let request = request.into_inner();
        self.admin.check(&request.cluster)?;
        self.admin.status.report(&request)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> GrpcResult<v1::TransferLeaderReply> {
        let arguments = format!("to={}", request.get_ref().to);
        let running = self.begin(Call::TransferLeader, &request, &arguments);
        running.end(self.admin.transfer_leader(request).await).await
    }

    async fn add_node(&self, request: Request<v1::AddNodeRequest>) -> GrpcResult<v1::AddNodeReply> {
        let v1::AddNodeRequest { node, address, .. } = request.get_ref();
        let arguments = format!("node={node} address={address}");
        let mut running = self.begin(Call::AddNode, &request, &arguments);
        let added = self.admin.add_node(request).await;
        // A node's call that changed nothing is not audited, because the node retries until its local
        // membership lists its new address.
        if running.is_by_node && matches!(added, Ok(false)) {
            running.command = None;
        }
        let cluster = self.admin.cluster();
        let reply = added.map(|_| Response::new(v1::AddNodeReply { cluster }));
        running.end(reply).await
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> GrpcResult<v1::RemoveNodeReply> {
        let arguments = format!("node={}", request.get_ref().node);
        let running = self.begin(Call::RemoveNode, &request, &arguments);
        running.end(self.admin.remove_node(request).await).await
    }

    async fn take_snapshot(
        &self,
        request: Request<v1::TakeSnapshotRequest>,
    ) -> GrpcResult<v1::TakeSnapshotReply> {
        let running = self.begin(Call::TakeSnapshot, &request, "");
        running.end(self.admin.take_snapshot(request).await).await
    }

    /// Audited when the stream opens, because the caller receives data even if the stream ends early.
    async fn backup(&self, request: Request<v1::BackupRequest>) -> GrpcResult<BackupStream> {
        let running = self.begin(Call::Backup, &request, "");
        let cluster = request.into_inner().cluster;
        running.end(self.admin.backup(&cluster).await).await
    }

    async fn resolve_transaction(
        &self,
        request: Request<v1::ResolveTransactionRequest>,
    ) -> GrpcResult<v1::ResolveTransactionReply> {
        let resolution = request.get_ref();
        let arguments = format!(
            "transaction={} decision={} reason={}",
            resolution.transaction,
            resolution.decision().as_str_name(),
            resolution.reason
        );
        let running = self.begin(Call::ResolveTransaction, &request, &arguments);
        running.end(self.admin.resolve_transaction(request).await).await
    }

    async fn finish_upgrade(
        &self,
        request: Request<v1::FinishUpgradeRequest>,
    ) -> GrpcResult<v1::FinishUpgradeReply> {
        let running = self.begin(Call::FinishUpgrade, &request, "");
        running.end(self.admin.finish_upgrade(request).await).await
    }

    async fn set_retention(
        &self,
        request: Request<v1::SetRetentionRequest>,
    ) -> GrpcResult<v1::SetRetentionReply> {
        let arguments = format!("window_seconds={}", request.get_ref().window_seconds);
        let running = self.begin(Call::SetRetention, &request, &arguments);
        running.end(self.admin.set_retention(request).await).await
    }

    async fn accept_participants(
        &self,
        request: Request<v1::AcceptParticipantsRequest>,
    ) -> GrpcResult<v1::AcceptParticipantsReply> {
        let arguments = format!("identity={}", request.get_ref().identity);
        let running = self.begin(Call::AcceptParticipants, &request, &arguments);
        running.end(self.admin.accept_participants(request).await).await
    }

    async fn admit_generation(
        &self,
        request: Request<v1::AdmitGenerationRequest>,
    ) -> GrpcResult<v1::AdmitGenerationReply> {
        let (participant, generation) = (&request.get_ref().participant, &request.get_ref().generation);
        let arguments = format!("participant={participant} generation={generation}");
        let running = self.begin(Call::AdmitGeneration, &request, &arguments);
        running.end(self.admin.admit_generation(request).await).await
    }

    async fn remove_participant(
        &self,
        request: Request<v1::RemoveParticipantRequest>,
    ) -> GrpcResult<v1::RemoveParticipantReply> {
        let v1::RemoveParticipantRequest {
            participant,
            settled,
            reason,
            ..
        } = request.get_ref();
        let mut arguments = format!("participant={participant}");
        if *settled {
            arguments += &format!(" settled=true reason={reason}");
        }
        let running = self.begin(Call::RemoveParticipant, &request, &arguments);
        running.end(self.admin.remove_participant(request).await).await
    }

    async fn revoke_certificate(
        &self,
        request: Request<v1::RevokeCertificateRequest>,
    ) -> GrpcResult<v1::RevokeCertificateReply> {
        let v1::RevokeCertificateRequest { serial, undo, .. } = request.get_ref();
        let arguments = format!("serial={serial} undo={undo}");
        let running = self.begin(Call::RevokeCertificate, &request, &arguments);
        running.end(self.admin.revoke_certificate(request).await).await
    }

    async fn abort_voting(
        &self,
        request: Request<v1::AbortVotingRequest>,
    ) -> GrpcResult<v1::AbortVotingReply> {
        let v1::AbortVotingRequest {
            transaction, reason, ..
        } = request.get_ref();
        let arguments = format!("transaction={transaction} reason={reason}");
        let running = self.begin(Call::AbortVoting, &request, &arguments);
        running.end(self.admin.abort_voting(request).await).await
    }

    async fn settle_branch(
        &self,
        request: Request<v1::SettleBranchRequest>,
    ) -> GrpcResult<v1::SettleBranchReply> {
        let v1::SettleBranchRequest {
            transaction,
            participant,
            reason,
            ..
        } = request.get_ref();
        let arguments = format!("transaction={transaction} participant={participant} reason={reason}");
        let running = self.begin(Call::SettleBranch, &request, &arguments);
        running.end(self.admin.settle_branch(request).await).await
    }

    async fn get_transactions(
        &self,
        request: Request<v1::GetTransactionsRequest>,
    ) -> GrpcResult<v1::GetTransactionsReply> {
        self.admin.get_transactions(request.into_inner()).await
    }

    async fn get_audit_trail(
        &self,
        request: Request<v1::GetAuditTrailRequest>,
    ) -> GrpcResult<v1::GetAuditTrailReply> {
        self.admin.check(&request.get_ref().cluster)?;
        let trail = self.driver.audit_trail().await.map_err(setting_error_status)?;
        Ok(Response::new(v1::GetAuditTrailReply {
            cluster: self.admin.cluster(),
            entries: trail.into_iter().map(audit_entry_to_wire).collect(),
        }))
    }

    async fn record_command(
        &self,
        request: Request<v1::RecordCommandRequest>,
    ) -> GrpcResult<v1::RecordCommandReply> {
        let request = request.into_inner();
        self.admin.check(&request.cluster)?;
        let entry = decode_audit_entry(&request.entry).map_err(malformed)?;
        self.driver
            .record_command(entry)
            .await
            .map_err(setting_error_status)?;
        let cluster = self.admin.cluster();
        Ok(Response::new(v1::RecordCommandReply { cluster }))
    }
}
