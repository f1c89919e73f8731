//! The calls that a participant makes to its cluster: inquiries, reports of lock waits, and registrations.
//!
//! They use the retries and the failover of a [`Client`], but only `unanimo-participant` makes them, so they
//! are hidden from the documentation.

use std::collections::BTreeSet;
use std::time::Duration;

use tonic::Request;
use unanimo_core::access::SerialNumber;
use unanimo_core::deadlock::LockWait;
use unanimo_core::registration::RegistrationReply;
use unanimo_core::table::ClusterIdentity;
use unanimo_core::{ParticipantId, Position, TransactionId};
use unanimo_proto::{
    Inquiry, InquiryAnswer, RegisterMessage, RegistrationReceipt, add_version, transaction_from_wire, v1,
};
use unanimo_transport::check_size;

use crate::messages::{check_cluster, malformed, too_large};
use crate::node::NodeClient;
use crate::{CallError, Client};

impl Client {
    /// Asks for the decisions of branches in doubt (R5).
    #[doc(hidden)]
    pub async fn inquire(
        &self,
        participant: &ParticipantId,
        inquiries: Vec<Inquiry>,
        timeout: Duration,
    ) -> Result<Vec<(TransactionId, InquiryAnswer)>, CallError> {
        let request = v1::InquireRequest {
            cluster: self.cluster().as_str().into(),
            participant: participant.as_str().into(),
            inquiries: inquiries.into_iter().map(Into::into).collect(),
        };
        check_size(&request).map_err(too_large)?;
        let call = async |mut node: NodeClient, request| {
            let reply: v1::InquireReply = node.inquire(request).await?.into_inner();
            check_cluster(self.cluster(), &reply.cluster)?;
            let answers: Result<Vec<_>, _> = reply.answers.into_iter().map(TryInto::try_into).collect();
            answers.map_err(malformed)
        };
        self.attempts
            .retry_unary(timeout, request, call)
            .await
            .map_err(CallError::from)
    }

    /// Reports the lock waits of one process, and returns the victims of deadlocks among them.
    #[doc(hidden)]
    pub async fn report_waits(
        &self,
        (participant, process): (&ParticipantId, u64),
        waits: &[LockWait],
        timeout: Duration,
    ) -> Result<Vec<TransactionId>, CallError> {
        let request = v1::ReportWaitsRequest {
            cluster: self.cluster().as_str().into(),
            participant: participant.as_str().into(),
            process,
            waits: waits.iter().map(Into::into).collect(),
        };
        let call = async |mut node: NodeClient, request| {
            let reply: v1::ReportWaitsReply = node.report_waits(request).await?.into_inner();
            check_cluster(self.cluster(), &reply.cluster)?;
            let victims = reply.victims.iter().map(|victim| transaction_from_wire(victim));
            victims.collect::<Result<_, _>>().map_err(malformed)
        };
        self.attempts
            .retry_unary(timeout, request, call)
            .await
            .map_err(CallError::from)
    }

    /// Registers a participant with its addresses and its witness: the generation and journal position (R11).
    /// [`ErrorReason::Outdated`] is permanent: the participant runs on a stale copy of its
    /// data.
    #[doc(hidden)]
    pub async fn register(
        &self,
        registering: &RegisterMessage,
        timeout: Duration,
    ) -> Result<RegistrationReceipt, CallError> {
        let request = registering.to_wire(self.cluster());
        let call = async |mut node: NodeClient, mut request: Request<v1::RegisterRequest>| {
            add_version(request.metadata_mut());
            let reply: v1::RegisterReply = node.register(request).await?.into_inner();
            check_cluster(self.cluster(), &reply.cluster)?;
            let identity = match reply.identity.as_str() {
                "" => None,
                identity => Some(identity.parse::<ClusterIdentity>().map_err(malformed)?),
            };
            let revoked = reply.revoked.iter().map(|serial| serial.parse::<SerialNumber>());
            let revoked = revoked.collect::<Result<BTreeSet<_>, _>>();
            Ok(RegistrationReceipt {
                identity,
                revoked: revoked.map_err(malformed)?,
                reply: match reply.later_position {
                    0 => RegistrationReply::Accepted,
                    later => RegistrationReply::LaterPosition(Position(later)),
                },
            })
        };
        self.attempts
            .retry_unary(timeout, request, call)
            .await
            .map_err(CallError::from)
    }

    /// Whether the last answer of every node was that it belongs to another cluster. One such answer is not
    /// enough, because that node may be misconfigured.
    #[doc(hidden)]
    pub fn reaches_only_other_clusters(&self) -> bool {
        self.attempts.nodes.are_foreign()
    }

    /// Whether TLS prevents calls to every node: the node requires TLS, or one side has refused the other's
    /// certificate.
    #[doc(hidden)]
    pub fn is_refused_by_all(&self) -> bool {
        self.attempts.nodes.are_all_refused()
    }
}
