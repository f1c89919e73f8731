//! The admin service. Each node answers the calls that it receives. If only the leader can execute a call,
//! other nodes refuse it.

mod census_scan;
mod command_audit;
mod recovery;
mod status;
mod transactions;

use std::fmt::Display;
use std::sync::Arc;

use thiserror::Error;
use tonic::{Request, Response, Status};
use unanimo_core::access::{Call, SerialNumber};
use unanimo_core::table::ClusterIdentity;
use unanimo_core::{Address, ParticipantId, Timestamp};
use unanimo_proto::v1;
use unanimo_proto::{ErrorReason, MalformedMessage, check_cluster, refusal};
use unanimo_transport::Peer;

use super::GrpcResult;
use super::access::{check_node, is_node, refuse_new_member};
use crate::cluster::{AddError, ClusterNodes, Requester};
use crate::driver::{Driver, SettingError};
use crate::raft::{NodeId, Replica};
pub(crate) use command_audit::AuditedAdmin;
pub(crate) use status::StatusReporter;
use transactions::check_reason;

/// Executes the commands of `unanimo.v1.Admin`, which [`AuditedAdmin`] serves.
pub(crate) struct AdminService {
    status: StatusReporter,
    replica: Replica,
    driver: Driver,
    nodes: ClusterNodes,
    census: census_scan::CensusScan,
}

impl AdminService {
    pub(crate) fn new(status: StatusReporter, replica: Replica, driver: Driver, nodes: ClusterNodes) -> Self {
        Self {
            status,
            replica,
            driver,
            nodes,
            census: census_scan::CensusScan::default(),
        }
    }

    /// Checks the cluster that a request names. Operators may leave it out.
    fn check(&self, cluster: &str) -> Result<(), Status> {
        if cluster.is_empty() {
            Ok(())
        } else {
            check_cluster(&self.status.local.cluster, cluster)
        }
    }

    fn cluster(&self) -> String {
        self.status.local.cluster.to_string()
    }
}

fn bad_state(error: impl Display) -> Status {
    refusal(ErrorReason::BadState, error.to_string())
}

/// Attached to the error status of a command that may have taken effect, so that the audit trail records an
/// unknown outcome. Callers do not receive the marker; the status message gives them the same information.
#[derive(Debug, Error)]
#[error("the command may have taken effect")]
struct IndefiniteMarker;

/// The status of a failed command. `is_unfinished` marks it as indefinite for the audit trail.
fn failed_change_status(error: impl Display, is_unfinished: bool) -> Status {
    let mut status = bad_state(error);
    if is_unfinished {
        status.set_source(Arc::new(IndefiniteMarker));
    }
    status
}

fn malformed(error: impl Display) -> Status {
    refusal(ErrorReason::Malformed, error.to_string())
}

fn setting_error_status(error: SettingError) -> Status {
    match error {
        SettingError::Driver(error) => error.into(),
        SettingError::Membership(error) => failed_change_status(&error, error.is_unfinished()),
        other => bad_state(other),
    }
}

impl AdminService {
    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> GrpcResult<v1::TransferLeaderReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        let transferred = self.replica.transfer_leader(NodeId(request.to)).await;
        transferred.map_err(|error| failed_change_status(&error, error.is_unfinished()))?;
        let cluster = self.cluster();
        Ok(Response::new(v1::TransferLeaderReply { cluster }))
    }

    /// Returns false if nothing had to change.
    async fn add_node(&self, request: Request<v1::AddNodeRequest>) -> Result<bool, Status> {
        let (_, caller, request) = request.into_parts();
        self.check(&request.cluster)?;
        check_node(Call::AddNode, &caller, request.node)?;
        let address: Address = request.address.parse().map_err(malformed)?;
        let (node, address) = (NodeId(request.node), address.to_string());
        let requester = match is_node(&caller) {
            true => Requester::Node,
            false => Requester::Operator,
        };
        let added = self.nodes.add(node, address, requester).await;
        added.map_err(|error| match error {
            AddError::NeedsOperator { .. } => refuse_new_member(error.to_string()),
            _ if error.is_copy() => refusal(ErrorReason::Outdated, error.to_string()),
            _ => failed_change_status(&error, error.is_unfinished()),
        })
    }

    async fn remove_node(&self, request: Request<v1::RemoveNodeRequest>) -> GrpcResult<v1::RemoveNodeReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        let removed = self.replica.remove_node(NodeId(request.node)).await;
        removed.map_err(|error| failed_change_status(&error, error.is_unfinished()))?;
        let cluster = self.cluster();
        Ok(Response::new(v1::RemoveNodeReply { cluster }))
    }

    async fn finish_upgrade(
        &self,
        request: Request<v1::FinishUpgradeRequest>,
    ) -> GrpcResult<v1::FinishUpgradeReply> {
        self.check(&request.get_ref().cluster)?;
        let level = self
            .driver
            .finish_upgrade()
            .await
            .map_err(setting_error_status)?
            .0;
        let cluster = self.cluster();
        Ok(Response::new(v1::FinishUpgradeReply { cluster, level }))
    }

    async fn set_retention(
        &self,
        request: Request<v1::SetRetentionRequest>,
    ) -> GrpcResult<v1::SetRetentionReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        let changed = self.driver.set_window(request.window_seconds).await;
        changed.map_err(setting_error_status)?;
        let cluster = self.cluster();
        Ok(Response::new(v1::SetRetentionReply { cluster }))
    }

    async fn accept_participants(
        &self,
        request: Request<v1::AcceptParticipantsRequest>,
    ) -> GrpcResult<v1::AcceptParticipantsReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        let lost: ClusterIdentity = request.identity.parse().map_err(malformed)?;
        let changed = self.driver.accept_participants_of(lost).await;
        changed.map_err(setting_error_status)?;
        let cluster = self.cluster();
        Ok(Response::new(v1::AcceptParticipantsReply { cluster }))
    }

    async fn admit_generation(
        &self,
        request: Request<v1::AdmitGenerationRequest>,
    ) -> GrpcResult<v1::AdmitGenerationReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        let participant = ParticipantId::new(&request.participant).map_err(MalformedMessage::from)?;
        let admitted = self.driver.admit_generation(participant, &request.generation);
        admitted.map_err(setting_error_status)?;
        let cluster = self.cluster();
        Ok(Response::new(v1::AdmitGenerationReply { cluster }))
    }

    async fn remove_participant(
        &self,
        request: Request<v1::RemoveParticipantRequest>,
    ) -> GrpcResult<v1::RemoveParticipantReply> {
        let request = request.into_inner();
        self.check(&request.cluster)?;
        let participant = ParticipantId::new(&request.participant).map_err(MalformedMessage::from)?;
        let removed = match request.settled {
            false => self.driver.remove_participant(participant).await,
            true => {
                check_reason(&request.reason)?;
                self.driver.remove_lost_participant(participant).await
            }
        };
        removed.map_err(setting_error_status)?;
        let cluster = self.cluster();
        Ok(Response::new(v1::RemoveParticipantReply { cluster }))
    }

    async fn revoke_certificate(
        &self,
        request: Request<v1::RevokeCertificateRequest>,
    ) -> GrpcResult<v1::RevokeCertificateReply> {
        let (_, caller, request) = request.into_parts();
        self.check(&request.cluster)?;
        let serial = request.serial.parse().map_err(malformed)?;
        let by = Peer::of(&caller)
            .and_then(Peer::serial)
            .map(str::parse::<SerialNumber>);
        let by = by.transpose().map_err(malformed)?;
        let expires = Some(request.expires_unix_ms).filter(|expires| *expires > 0);
        let expires = expires.map(Timestamp::from_unix_ms);
        let changed = match request.undo {
            true => self.driver.undo_revocation(serial).await,
            false => self.driver.revoke_certificate(serial, expires, by).await,
        };
        changed.map_err(setting_error_status)?;
        let cluster = self.cluster();
        Ok(Response::new(v1::RevokeCertificateReply { cluster }))
    }

    async fn take_snapshot(
        &self,
        request: Request<v1::TakeSnapshotRequest>,
    ) -> GrpcResult<v1::TakeSnapshotReply> {
        self.check(&request.get_ref().cluster)?;
        self.replica.take_snapshot().await.map_err(bad_state)?;
        let cluster = self.cluster();
        Ok(Response::new(v1::TakeSnapshotReply { cluster }))
    }
}
