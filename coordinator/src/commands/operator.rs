//! The client of `unanimo.v1.Admin`: operator commands for a single node.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::time::sleep;
use tonic::transport::Channel;
use tonic::{Code, Response, Status, Streaming};
use unanimo_core::{Address, TransactionId, with_causes};
use unanimo_proto::v1;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_transport::certificate::RoleTable;
use unanimo_transport::revocations::{REFRESH_INTERVAL, learn};
use unanimo_transport::{
    BadAddress, Connector, Credentials, CredentialsError, PlainText, TcpConnector, TlsConnector,
    certificate_refused, never_processed,
};

use super::text::{audit_json, audit_line, describe};
use crate::driver::is_without_reply;
use crate::raft::SNAPSHOT_TIMEOUT;

/// Timeout of a command. Long enough for membership changes, which wait until a new node has caught up.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Shorter timeout for queries about a cluster, because a node may have been paused since it returned its
/// status.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Calls one node on behalf of an operator.
#[derive(Clone)]
pub struct Operator {
    address: String,
    client: AdminClient<Channel>,
}

/// Whether a call changes the cluster, so that a lost reply leaves its outcome unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Query,
    Change,
}

/// A command that failed, or whose outcome is unknown.
#[derive(Debug, Error)]
pub enum OperatorError {
    /// The address is malformed.
    #[error(transparent)]
    BadAddress(#[from] BadAddress),
    /// The operator's certificate cannot be used.
    #[error(transparent)]
    Certificates(#[from] CredentialsError),
    /// The certificate to revoke cannot be read.
    #[error("{certificate}: {problem}")]
    NoCertificate {
        /// The given folder or serial number.
        certificate: String,
        /// Why it cannot be read.
        problem: String,
    },
    /// The node does not support the call.
    #[error(
        "{address} does not support this command: it is not a coordinator, or runs an earlier version and needs an upgrade"
    )]
    Unsupported {
        /// The address that was called.
        address: String,
    },
    /// No node of the cluster answers.
    #[error("no node answers: {0}")]
    NoNode(String),
    /// The command needs the leader.
    #[error("the cluster has no leader, so nothing was done: `unanimo status` shows the cause")]
    NoLeader,
    /// The command needs the leader, which other nodes reach but this machine does not. Holds the leader's
    /// id.
    #[error(
        "node {0} leads, and this machine does not reach it, so nothing was done: run the command on a machine that reaches all nodes"
    )]
    LeaderOutOfReach(u64),
    /// The transaction could not be aborted, because all members had prepared and it is committed.
    #[error("transaction {0} was not aborted: all members had prepared, and it is committed")]
    Committed(TransactionId),
    /// The leader has no transaction under the key.
    #[error(
        "no transaction is retained under this key: it was never used, or its retention window has passed"
    )]
    UnusedKey,
    /// The node refused or did not answer.
    #[error("{address}: {message}")]
    Refused {
        /// The address that was called.
        address: String,
        /// The refusal or the transport failure, as text.
        message: String,
    },
}

impl Operator {
    /// A plain-text client for the node at this address.
    pub fn of(address: &str) -> Result<Self, OperatorError> {
        Self::over(&TcpConnector::default(), address)
    }

    /// The connector of an operator with the certificate in this folder. Certificates that `unanimo cert` did
    /// not issue need a role table.
    pub fn connector(folder: &Path, roles: Option<RoleTable>) -> Result<Arc<dyn Connector>, OperatorError> {
        let credentials = match roles {
            Some(roles) => Credentials::with_roles(folder, roles)?,
            None => Credentials::open(folder)?,
        };
        Ok(Arc::new(TlsConnector::new(credentials, PlainText::Refused)))
    }

    /// A client for the node at this address that uses this connector.
    pub fn over(connector: &dyn Connector, address: &str) -> Result<Self, OperatorError> {
        let address = address.parse::<Address>().map_err(BadAddress::new)?.to_string();
        let channel = connector.channel(&address)?;
        Ok(Self {
            address,
            client: AdminClient::new(channel),
        })
    }

    async fn call<A, F>(&self, call: impl FnOnce(AdminClient<Channel>) -> F) -> Result<A, OperatorError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        self.call_within(CALL_TIMEOUT, CallKind::Query, call).await
    }

    async fn change<A, F>(&self, call: impl FnOnce(AdminClient<Channel>) -> F) -> Result<A, OperatorError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        self.call_within(CALL_TIMEOUT, CallKind::Change, call).await
    }

    async fn call_within<A, F>(
        &self,
        timeout: Duration,
        kind: CallKind,
        call: impl FnOnce(AdminClient<Channel>) -> F,
    ) -> Result<A, OperatorError>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let message = match tokio::time::timeout(timeout, call(self.client.clone())).await {
            Ok(Ok(reply)) => return Ok(reply.into_inner()),
            Ok(Err(error)) if error.code() == Code::Unimplemented => {
                let address = self.address.clone();
                return Err(OperatorError::Unsupported { address });
            }
            Ok(Err(error)) if kind == CallKind::Change && is_reply_lost(&error) => {
                with_causes(error.message().to_owned(), &error) + "; the outcome is unknown"
            }
            Ok(Err(error)) => with_causes(error.message().to_owned(), &error),
            Err(_) if kind == CallKind::Query => format!("timed out after {timeout:?}"),
            Err(_) => format!("timed out after {timeout:?}; the outcome is unknown"),
        };
        Err(OperatorError::Refused {
            address: self.address.clone(),
            message,
        })
    }

    async fn with_query_timeout<A>(
        &self,
        answer: impl Future<Output = Result<A, OperatorError>>,
    ) -> Result<A, OperatorError> {
        let answer = tokio::time::timeout(QUERY_TIMEOUT, answer).await;
        answer.unwrap_or_else(|_| {
            Err(OperatorError::Refused {
                address: self.address.clone(),
                message: format!("timed out after {QUERY_TIMEOUT:?}"),
            })
        })
    }

    async fn status_page(&self, participants_after: String) -> Result<v1::GetStatusReply, OperatorError> {
        let request = v1::GetStatusRequest {
            participants_after,
            ..Default::default()
        };
        self.call(async |mut node| node.get_status(request).await).await
    }

    /// The status of the node without participants.
    pub(super) async fn status_of_node(&self) -> Result<v1::GetStatusReply, OperatorError> {
        let request = v1::GetStatusRequest {
            omit_participants: true,
            ..Default::default()
        };
        self.call(async |mut node| node.get_status(request).await).await
    }

    /// The status of the node, or the error with which a process at its address answers. None if no process
    /// answers.
    pub(super) async fn probe(&self) -> Option<Result<v1::GetStatusReply, String>> {
        let request = v1::GetStatusRequest {
            omit_participants: true,
            ..Default::default()
        };
        match self.client.clone().get_status(request).await {
            Ok(status) => Some(Ok(status.into_inner())),
            // A certificate error, in either direction, proves that a process runs there.
            Err(error) if is_without_reply(&error) && !certificate_refused(&error) => None,
            Err(error) => Some(Err(unanimo_proto::describe(&error))),
        }
    }

    /// The status of the node, as text.
    pub async fn status(&self) -> Result<String, OperatorError> {
        Ok(describe(&self.status_with_participants().await?))
    }

    /// The participants as this node knows them.
    pub(super) async fn participants(&self) -> Result<Vec<v1::ParticipantStatus>, OperatorError> {
        Ok(self
            .with_query_timeout(self.status_with_participants())
            .await?
            .participants)
    }

    /// The status of the node with all participants.
    async fn status_with_participants(&self) -> Result<v1::GetStatusReply, OperatorError> {
        let mut status = self.status_page(String::new()).await?;
        // Further pages only add participants.
        while status.more_participants {
            let Some(last) = status.participants.last() else {
                break;
            };
            let page = self.status_page(last.participant.clone()).await?;
            // An empty page is the last one, even if it sets `more_participants`; otherwise a faulty node
            // would keep this loop running.
            status.more_participants = page.more_participants && !page.participants.is_empty();
            status.participants.extend(page.participants);
        }
        Ok(status)
    }

    /// Transactions as this node knows them.
    pub(super) async fn transactions(
        &self,
        request: v1::GetTransactionsRequest,
    ) -> Result<v1::GetTransactionsReply, OperatorError> {
        self.with_query_timeout(self.call(async |mut node| node.get_transactions(request).await))
            .await
    }

    /// Aborts a transaction that waits for votes. The reply has the decision, which may be Commit.
    pub(super) async fn abort_voting(
        &self,
        request: v1::AbortVotingRequest,
    ) -> Result<v1::AbortVotingReply, OperatorError> {
        self.change(async |mut node| node.abort_voting(request).await)
            .await
    }

    /// Marks a decision as acknowledged by a participant, after an operator has applied it by hand.
    pub(super) async fn settle_branch(
        &self,
        request: v1::SettleBranchRequest,
    ) -> Result<v1::SettleBranchReply, OperatorError> {
        self.change(async |mut node| node.settle_branch(request).await)
            .await
    }

    /// The audit trail as this node knows it, oldest command first. Each command is one line of text or, with
    /// `json`, one JSON object.
    pub async fn audit_trail(&self, json: bool) -> Result<String, OperatorError> {
        let line = if json { audit_json } else { audit_line };
        Ok(self.audit_entries().await?.iter().map(line).collect())
    }

    pub(super) async fn audit_entries(&self) -> Result<Vec<v1::AuditEntry>, OperatorError> {
        let request = v1::GetAuditTrailRequest::default();
        let trail = self.call(async |mut node| node.get_audit_trail(request).await);
        Ok(trail.await?.entries)
    }

    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Hands leadership to another voter.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), OperatorError> {
        let cluster = String::new();
        let request = v1::TransferLeaderRequest { cluster, to };
        let transfer = self.change(async |mut node| node.transfer_leader(request).await);
        transfer.await.map(drop)
    }

    /// Adds a voter, or corrects the address of a member.
    pub async fn add_node(&self, node: u64, address: String) -> Result<(), OperatorError> {
        let address: Address = address.parse().map_err(BadAddress::new)?;
        let request = v1::AddNodeRequest {
            cluster: String::new(),
            node,
            address: address.to_string(),
        };
        let addition = self.change(async |mut node| node.add_node(request).await);
        addition.await.map(drop)
    }

    /// Removes a voter.
    pub async fn remove_node(&self, node: u64) -> Result<(), OperatorError> {
        let cluster = String::new();
        let request = v1::RemoveNodeRequest { cluster, node };
        let removal = self.change(async |mut node| node.remove_node(request).await);
        removal.await.map(drop)
    }

    /// Raises the cluster to the highest level of the leader's version, if all nodes support it, and returns
    /// that level.
    pub async fn finish_upgrade(&self) -> Result<u32, OperatorError> {
        let request = v1::FinishUpgradeRequest::default();
        let finished = self.change(async |mut node| node.finish_upgrade(request).await);
        Ok(finished.await?.level)
    }

    /// Changes how long decisions and idempotency keys are remembered.
    pub async fn set_retention(&self, window_seconds: u64) -> Result<(), OperatorError> {
        let request = v1::SetRetentionRequest {
            cluster: String::new(),
            window_seconds,
        };
        let change = self.change(async |mut node| node.set_retention(request).await);
        change.await.map(drop)
    }

    /// Lets the participants of a lost cluster register.
    pub async fn accept_participants(&self, identity: String) -> Result<(), OperatorError> {
        let cluster = String::new();
        let request = v1::AcceptParticipantsRequest { cluster, identity };
        let change = self.change(async |mut node| node.accept_participants(request).await);
        change.await.map(drop)
    }

    /// Lets a waiting generation of a participant replace the registered one, although that still runs.
    pub async fn admit_generation(
        &self,
        participant: String,
        generation: String,
    ) -> Result<(), OperatorError> {
        let request = v1::AdmitGenerationRequest {
            cluster: String::new(),
            participant,
            generation,
        };
        let change = self.change(async |mut node| node.admit_generation(request).await);
        change.await.map(drop)
    }

    /// Forgets a participant that was removed permanently, and for which no decision waits.
    pub async fn remove_participant(&self, participant: String) -> Result<(), OperatorError> {
        let request = v1::RemoveParticipantRequest {
            participant,
            ..Default::default()
        };
        let removal = self.change(async |mut node| node.remove_participant(request).await);
        removal.await.map(drop)
    }

    /// Removes a participant whose data is lost, after its decisions were settled by hand.
    pub async fn remove_lost_participant(
        &self,
        participant: String,
        reason: String,
    ) -> Result<(), OperatorError> {
        let request = v1::RemoveParticipantRequest {
            cluster: String::new(),
            participant,
            settled: true,
            reason,
        };
        let removal = self.change(async |mut node| node.remove_participant(request).await);
        removal.await.map(drop)
    }

    /// Revokes a certificate on all nodes, or accepts it again.
    pub(super) async fn revoke_certificate(
        &self,
        request: v1::RevokeCertificateRequest,
    ) -> Result<v1::RevokeCertificateReply, OperatorError> {
        self.change(async |mut node| node.revoke_certificate(request).await)
            .await
    }

    /// Takes a snapshot.
    pub async fn snapshot(&self) -> Result<(), OperatorError> {
        let request = v1::TakeSnapshotRequest::default();
        // Longer than the node's own timeout, so that the operator still gets the node's answer.
        let timeout = SNAPSHOT_TIMEOUT + CALL_TIMEOUT;
        let snapshot = self.call_within(timeout, CallKind::Change, async |mut node| {
            node.take_snapshot(request).await
        });
        snapshot.await.map(drop)
    }

    /// Requests a backup, which arrives as a stream of pieces.
    pub(super) async fn backup(&self) -> Result<Streaming<v1::BackupPiece>, OperatorError> {
        let request = v1::BackupRequest::default();
        self.call(async |mut node| node.backup(request).await).await
    }

    /// Records the decision of a transaction that a lost cluster may have decided. The reply has the recorded
    /// outcome.
    pub(super) async fn resolve_transaction(
        &self,
        request: v1::ResolveTransactionRequest,
    ) -> Result<v1::ResolveTransactionReply, OperatorError> {
        let resolved = self.change(async |mut node| node.resolve_transaction(request).await);
        resolved.await
    }
}

/// Whether the node may have processed the request, and no reply has arrived.
fn is_reply_lost(error: &Status) -> bool {
    is_without_reply(error) && !never_processed(error) && !certificate_refused(error)
}

/// Makes the commands of an operator refuse revoked nodes: learns the revoked certificates before a command
/// makes its first call, and keeps the list up to date until the runtime ends.
///
/// An operator usually names one node, which may be the revoked one. So this also asks the nodes that the
/// given ones list.
pub async fn follow_revocations(connector: &Arc<dyn Connector>, given: &[String]) {
    if connector.credentials().is_none() {
        return;
    }
    let mut nodes = learn(&**connector, given).await;
    nodes.extend(given.iter().cloned());
    let connector = Arc::clone(connector);
    if nodes.len() > given.len() {
        ask_all(&*connector, &mut nodes).await;
    }
    tokio::spawn(async move {
        loop {
            sleep(REFRESH_INTERVAL).await;
            ask_all(&*connector, &mut nodes).await;
        }
    });
}

async fn ask_all(connector: &dyn Connector, nodes: &mut BTreeSet<String>) {
    let asked: Vec<String> = nodes.iter().cloned().collect();
    nodes.extend(learn(connector, &asked).await);
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::io;

    use hyper_util::rt::TokioIo;
    use tokio::io::DuplexStream;
    use tokio::time::Instant;
    use tonic::transport::{Endpoint, Uri};

    use super::*;

    fn operator(channel: Channel) -> Operator {
        Operator {
            address: "node:7101".to_owned(),
            client: AdminClient::new(channel),
        }
    }

    #[tokio::test]
    async fn only_a_change_that_was_sent_has_an_unknown_outcome() {
        let endpoint = Endpoint::from_static("http://node");
        let closing = tower::service_fn(async |_: Uri| {
            let (near, far) = tokio::io::duplex(1 << 16);
            tokio::spawn(async move { drop(h2::server::handshake(far).await.unwrap().accept().await) });
            io::Result::Ok(TokioIo::new(near))
        });
        let refusing = tower::service_fn(async |_: Uri| {
            io::Result::<TokioIo<DuplexStream>>::Err(io::ErrorKind::ConnectionRefused.into())
        });
        let closing = operator(endpoint.connect_with_connector_lazy(closing));
        let refusing = operator(endpoint.connect_with_connector_lazy(refusing));
        for (error, is_unknown) in [
            (closing.remove_node(2).await.unwrap_err(), true),
            (closing.status().await.unwrap_err(), false),
            (refusing.remove_node(2).await.unwrap_err(), false),
        ] {
            let error = error.to_string();
            assert_eq!(error.ends_with("the outcome is unknown"), is_unknown, "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_change_has_an_unknown_outcome_after_a_timeout() {
        let silent = tower::service_fn(|_: Uri| pending::<io::Result<TokioIo<DuplexStream>>>());
        let operator = operator(Endpoint::from_static("http://node").connect_with_connector_lazy(silent));
        let query = operator.status().await.unwrap_err().to_string();
        assert_eq!(query, "node:7101: timed out after 60s");
        let change = operator.remove_node(2).await.unwrap_err().to_string();
        assert_eq!(change, format!("{query}; the outcome is unknown"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_may_take_as_long_as_the_node_allows() {
        let silent = tower::service_fn(|_: Uri| pending::<io::Result<TokioIo<DuplexStream>>>());
        let operator = operator(Endpoint::from_static("http://node").connect_with_connector_lazy(silent));
        let started = Instant::now();
        let error = operator.snapshot().await.unwrap_err();
        assert!(started.elapsed() > SNAPSHOT_TIMEOUT, "{error}");
    }
}
