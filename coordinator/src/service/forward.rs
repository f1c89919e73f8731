//! Forwards calls of initiators and participants from a follower to the leader, so that any node serves them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use unanimo_proto::identity::add_cluster_identity;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::{ErrorReason, forward_version, reason_of};
use unanimo_trace::Span;
use unanimo_transport::{
    ConnectionAge, Connector, Deadline, MAX_MESSAGE_BYTES, is_misdirected, never_processed,
};

use super::GrpcResult;
use super::access::set_caller;
use super::caller::{FORWARDED, ORIGIN};
use super::status::no_leader;
use crate::raft::{Leader, NodeId, Replica};

/// Tolerance when checking whether a deadline has expired, because gRPC rounds timeouts on the wire.
const ROUNDING: Duration = Duration::from_millis(2);

/// Metadata key with the id of a node that refused a forwarded call because it is not the leader. The id lets
/// the forwarding node distinguish a leader change from a connection to the wrong node.
const REFUSED_BY: &str = "unanimo-refused-by";

pub(super) type LeaderClient = CoordinatorClient<Channel>;

struct LeaderConnection {
    client: LeaderClient,
    /// The value of [`Connector::renewals`] when the connection was made. A renewed certificate needs a new
    /// connection.
    renewals: u64,
    age: ConnectionAge,
}

/// Forwards calls to the leader, over one connection to each node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Forwarder {
    node: NodeId,
    replica: Replica,
    connector: Arc<dyn Connector>,
    /// Connections by address.
    channels: Arc<Mutex<BTreeMap<String, LeaderConnection>>>,
}

impl Forwarder {
    pub(crate) fn new(node: NodeId, replica: Replica, connector: Arc<dyn Connector>) -> Self {
        Self {
            node,
            replica,
            connector,
            channels: Arc::default(),
        }
    }

    /// Forwards a call to the leader, with the remaining time as its timeout.
    pub(super) async fn forward<Q, A, F: Future<Output = GrpcResult<A>>>(
        &self,
        request: Request<Q>,
        call: impl FnOnce(LeaderClient, Request<Q>) -> F,
    ) -> GrpcResult<A> {
        let (metadata, extensions, message) = request.into_parts();
        if metadata.contains_key(FORWARDED) {
            let mut refusal = no_leader();
            refusal
                .metadata_mut()
                .insert(REFUSED_BY, MetadataValue::from(self.node.0));
            return Err(refusal);
        }
        let leader = self.leader()?;
        let client = self.client(&leader.address)?;
        let deadline = extensions.get::<Deadline>().copied();
        let mut request = request_with_deadline(deadline, message)?;
        request
            .metadata_mut()
            .insert(FORWARDED, MetadataValue::from(self.node.0));
        set_caller(request.metadata_mut(), &extensions)?;
        // A stale address may lead to another cluster of the same name (R11).
        if let Some(settings) = self.replica.settings() {
            add_cluster_identity(request.metadata_mut(), settings.identity);
        }
        if let Some(origin) = metadata.get(ORIGIN) {
            request.metadata_mut().insert(ORIGIN, origin.clone());
        }
        forward_version(&metadata, request.metadata_mut());
        let span = Span::answering(Span::current().context(), "forward", &[("node", &self.node)]);
        if let Some(trace) = span.context() {
            trace.write_to(request.metadata_mut().as_mut());
        }
        // Boxed, because this future takes several KiB, and every call would reserve them, forwarded or not.
        let answered = Box::pin(call(client, request)).await;
        answered.map_err(|mut error| {
            let refused_by = error.metadata_mut().remove(REFUSED_BY);
            let refused_by = refused_by.and_then(|node| node.to_str().ok()?.parse::<u64>().ok());
            // This node has checked the cluster's name and identity, so `WRONG_CLUSTER` is not the caller's
            // fault.
            if refused_by.is_some_and(|node| node != leader.node.0) || is_misdirected(&error) {
                self.drop_misdirected(&leader.address, &error);
                // A proxy may have tried the leader first.
                if reason_of(&error) != Some(ErrorReason::OutcomeUnknown) {
                    return no_leader();
                }
            }
            // tonic reports an expired deadline as a cancellation.
            let late = deadline.is_some_and(|deadline| deadline.remaining() <= ROUNDING);
            if error.code() == Code::Cancelled && late {
                return Deadline::exceeded();
            }
            // The leader is down or stopping. With the original error the caller would have to treat its
            // outcome as unknown.
            if never_processed(&error) {
                no_leader()
            } else {
                error
            }
        })
    }

    /// The address of the leader, if the leader is known and is not this node.
    pub(super) fn other_leader(&self) -> Option<String> {
        let leadership = self.replica.leadership();
        let leadership = leadership.borrow();
        let leader = leadership
            .leader
            .as_ref()
            .filter(|leader| leader.node != self.node);
        leader.map(|leader| leader.address.clone())
    }

    fn leader(&self) -> Result<Leader, Status> {
        let leader = self
            .replica
            .leadership()
            .borrow()
            .leader
            .clone()
            .ok_or_else(no_leader)?;
        if leader.node == self.node {
            // This node is elected, but not ready yet.
            return Err(no_leader());
        }
        Ok(leader)
    }

    /// Drops a connection that reaches the wrong node, so that the host name is resolved again. Pending calls
    /// keep their connection.
    fn drop_misdirected(&self, address: &str, error: &Status) {
        let mut channels = self.channels.lock();
        let is_old = |connection: &LeaderConnection| connection.age.allows_reconnect();
        if channels.get(address).is_some_and(is_old) {
            channels.remove(address);
            tracing::warn!(
                address,
                error = error.message(),
                "the leader's address reaches the wrong node; reconnecting"
            );
        }
    }

    fn client(&self, address: &str) -> Result<LeaderClient, Status> {
        let renewals = self.connector.renewals();
        let mut channels = self.channels.lock();
        if let Some(connection) = channels.get(address)
            && connection.renewals == renewals
        {
            return Ok(connection.client.clone());
        }
        let channel = self
            .connector
            .channel(address)
            .map_err(|bad| Status::unavailable(bad.to_string()))?;
        let client = CoordinatorClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let connection = LeaderConnection {
            client: client.clone(),
            renewals,
            age: ConnectionAge::start(),
        };
        channels.insert(address.to_owned(), connection);
        Ok(client)
    }
}

/// A request with the remaining time as its timeout.
fn request_with_deadline<Q>(deadline: Option<Deadline>, message: Q) -> Result<Request<Q>, Status> {
    let mut request = Request::new(message);
    if let Some(deadline) = deadline {
        let remaining = deadline.remaining();
        if remaining.is_zero() {
            return Err(Deadline::exceeded());
        }
        request.set_timeout(remaining);
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_forwarded_call_has_the_remaining_time_as_its_timeout() {
        let deadline = Deadline::at(Instant::now() + Duration::from_secs(10));
        advance(Duration::from_secs(4)).await;
        let forwarded = request_with_deadline(Some(deadline), ()).unwrap();
        assert_eq!(forwarded.metadata().get("grpc-timeout").unwrap(), "6000000u");
        advance(Duration::from_secs(6)).await;
        assert_eq!(
            request_with_deadline(Some(deadline), ()).unwrap_err().code(),
            Code::DeadlineExceeded
        );
        assert!(request_with_deadline(None, ()).unwrap().metadata().is_empty());
    }
}
