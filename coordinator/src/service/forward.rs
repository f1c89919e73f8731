//! Forwards calls of initiators and participants from a follower to the leader, so that any node serves them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use unanimo_proto::transport::{Connector, Deadline, MAX_MESSAGE_BYTES};
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::{forward_version, never_sent};
use unanimo_trace::Span;

use super::GrpcResult;
use super::access::set_caller;
use super::origin::{FORWARDED, ORIGIN};
use super::status::no_leader;
use crate::raft::{NodeId, Replica};

/// gRPC rounds timeouts on the wire.
const ROUNDING: Duration = Duration::from_millis(2);

/// A connection to the leader.
pub(super) type LeaderClient = CoordinatorClient<Channel>;

/// Forwards calls to the leader, over one connection to each node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Forwarder {
    node: NodeId,
    replica: Replica,
    connector: Arc<dyn Connector>,
    /// Connections by address, each with the value of [`Connector::renewals`] at its creation: a renewed certificate needs a new
    /// connection.
    channels: Arc<Mutex<BTreeMap<String, (u64, LeaderClient)>>>,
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
            return Err(no_leader());
        }
        let client = self.leader()?;
        let deadline = extensions.get::<Deadline>().copied();
        let mut request = request_with_deadline(deadline, message)?;
        request
            .metadata_mut()
            .insert(FORWARDED, tonic::metadata::MetadataValue::from(self.node.0));
        set_caller(request.metadata_mut(), &extensions)?;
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
        answered.map_err(|error| {
            // tonic reports an expired deadline as a cancellation.
            let late = deadline.is_some_and(|deadline| deadline.remaining() <= ROUNDING);
            if error.code() == Code::Cancelled && late {
                return Deadline::exceeded();
            }
            // The call never left this node. With the original error the caller would have to treat its outcome as unknown.
            if never_sent(&error) { no_leader() } else { error }
        })
    }

    /// The address of the leader, if it is known and another node.
    pub(super) fn other_leader(&self) -> Option<String> {
        let leadership = self.replica.leadership();
        let leadership = leadership.borrow();
        let leader = leadership
            .leader
            .as_ref()
            .filter(|leader| leader.node != self.node);
        leader.map(|leader| leader.address.clone())
    }

    fn leader(&self) -> Result<LeaderClient, Status> {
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
        let now = self.connector.renewals();
        let mut channels = self.channels.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((renewals, client)) = channels.get(&leader.address)
            && *renewals == now
        {
            return Ok(client.clone());
        }
        let channel = self
            .connector
            .channel(&leader.address)
            .map_err(|bad| Status::unavailable(bad.to_string()))?;
        let client = CoordinatorClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        channels.insert(leader.address, (now, client.clone()));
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
