//! Connections to one coordinator node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::runtime::{self, Handle};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use unanimo_proto::identity::IdentityHeader;
use unanimo_proto::v1;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::v1::initiator_answer::Answer;
use unanimo_proto::v1::initiator_call::Call;
use unanimo_trace::Span;
use unanimo_transport::exchange::{InitiatorCall, Initiators, StreamClient};
use unanimo_transport::{BadAddress, Connector, MAX_MESSAGE_BYTES};

use crate::preference::Preference;

/// Minimum age of a connection before it may be replaced, and minimum time between attempts to replace it.
/// Prevents a reconnect storm.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a replacement may take to connect and to answer a health check.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(3);

/// One coordinator node.
///
/// A connection is driven by tasks of the runtime that made it, and stalls or dies with that runtime. So each
/// calling runtime has its own connection, and the client may be created in any runtime, or outside of one.
pub(crate) struct Node {
    address: String,
    preference: Preference,
    identity: IdentityHeader,
    /// `None` if the connector cannot be shared. The node then has a single connection, which belongs to the
    /// runtime in which the client was created.
    connector: Option<Arc<dyn Connector>>,
    connections: Mutex<Vec<(Owner, Arc<Connection>)>>,
    /// Whether the node has accepted a call of this client since it last denied permission for one.
    has_accepted: AtomicBool,
}

/// The runtime that drives a connection.
struct Owner {
    id: runtime::Id,
    /// A task of the runtime holds the sender, so the channel closes when the runtime ends.
    alive: watch::Receiver<()>,
}

impl Owner {
    fn new(runtime: &Handle) -> Self {
        let (sender, alive) = watch::channel(());
        runtime.spawn(async move { sender.closed().await });
        Self {
            id: runtime.id(),
            alive,
        }
    }

    fn has_ended(&self) -> bool {
        self.alive.has_changed().is_err()
    }
}

/// Client of one node, which adds the cluster's identity to each call once it is known.
pub(crate) type NodeClient = CoordinatorClient<InterceptedService<Channel, IdentityHeader>>;

/// A connection to a node: frequent calls share a stream, and the others are unary.
pub(crate) struct Connection {
    pub(crate) client: NodeClient,
    stream: StreamClient<Initiators>,
    /// The connector's count of certificate renewals when this connection was made. A later renewal
    /// invalidates the connection.
    renewals: u64,
    /// When this connection was made, or when the last attempt to replace it began.
    interval_start: Mutex<Instant>,
}

impl Node {
    pub(crate) fn new(
        address: &str,
        connector: &dyn Connector,
        (preference, identity): (Preference, IdentityHeader),
    ) -> Result<Self, BadAddress> {
        connector.check(address)?;
        let shared = connector.to_shared();
        let mut connections = Vec::new();
        if shared.is_none() {
            let needed = "with this connector a client must be created inside a tokio runtime";
            let runtime = Handle::try_current().map_err(|_| BadAddress::unusable(address, needed))?;
            let connection = Connection::new(
                connector.channel(address)?,
                0,
                preference.clone(),
                identity.clone(),
            );
            connections.push((Owner::new(&runtime), Arc::new(connection)));
        }
        Ok(Self {
            address: address.to_owned(),
            preference,
            identity,
            connector: shared,
            connections: Mutex::new(connections),
            has_accepted: AtomicBool::new(false),
        })
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn note_accepted(&self) {
        self.has_accepted.store(true, Ordering::Relaxed);
    }

    /// Notes that the node has denied permission for a call. Returns whether the node seems to refuse every
    /// call of this client: false for the first denial after an accepted call, because that denial may
    /// concern only one request.
    pub(crate) fn note_forbidden(&self) -> bool {
        !self.has_accepted.swap(false, Ordering::Relaxed)
    }

    /// The connection of the calling runtime.
    pub(crate) fn connection(&self) -> Result<Arc<Connection>, BadAddress> {
        let runtime = Handle::try_current().map_err(|error| BadAddress::unusable(&self.address, error))?;
        let renewals = self.connector.as_ref().map_or(0, |shared| shared.renewals());
        let mut connections = self.connections.lock();
        // Calls in flight complete on the removed connections.
        connections.retain(|(_, connection)| connection.renewals == renewals);
        let own = connections
            .iter()
            .find(|(owner, _)| owner.id == runtime.id() || self.connector.is_none());
        if let Some((_, connection)) = own {
            return Ok(Arc::clone(connection));
        }
        let Some(connector) = &self.connector else {
            unreachable!("a node without a connector is created with a connection");
        };
        let channel = connector.channel(&self.address)?;
        let connection = Arc::new(Connection::new(
            channel,
            renewals,
            self.preference.clone(),
            self.identity.clone(),
        ));
        connections.retain(|(owner, _)| !owner.has_ended());
        connections.push((Owner::new(&runtime), Arc::clone(&connection)));
        Ok(connection)
    }

    /// See [`StreamClient::retire_stream`].
    pub(crate) fn retire_streams(&self) {
        let connections = self.connections.lock();
        for (_, connection) in connections.iter() {
            connection.stream.retire_stream();
        }
    }

    /// Replaces a connection of the calling runtime in the background. Calls in flight complete on the old
    /// one.
    ///
    /// Calls use the old connection until a node has answered on the new one. The reason is that a load
    /// balancer without a ready node accepts connections and closes them. A call on such a connection would
    /// have an unknown outcome, whereas the old node's refusals are definite.
    pub(crate) fn replace(self: &Arc<Self>, old: Arc<Connection>) {
        // A cancelled call may be dropped outside of its runtime.
        let (Some(connector), Ok(runtime)) = (&self.connector, Handle::try_current()) else {
            return;
        };
        let connections = self.connections.lock();
        let is_current = connections
            .iter()
            .any(|(owner, known)| owner.id == runtime.id() && Arc::ptr_eq(known, &old));
        drop(connections);
        if !is_current || !old.claim_replacement() {
            return;
        }
        let Ok(channel) = connector.channel(&self.address) else {
            return;
        };
        let node = Arc::clone(self);
        runtime.spawn(async move {
            // Every role may call the health service, and the call starts nothing.
            let mut health = HealthClient::new(channel.clone());
            let checked = timeout(REPLACEMENT_TIMEOUT, health.check(HealthCheckRequest::default())).await;
            if !matches!(checked, Ok(Ok(_))) {
                tracing::debug!(
                    coordinator = node.address(),
                    "new connection failed; keeping the old one"
                );
                return;
            }
            let new = Connection::new(
                channel,
                old.renewals,
                node.preference.clone(),
                node.identity.clone(),
            );
            let mut connections = node.connections.lock();
            if let Some((_, known)) = connections.iter_mut().find(|(_, known)| Arc::ptr_eq(known, &old)) {
                *known = Arc::new(new);
            }
        });
    }
}

impl Connection {
    fn new(channel: Channel, renewals: u64, preference: Preference, identity: IdentityHeader) -> Self {
        let client = CoordinatorClient::with_interceptor(channel, identity)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let opener = client.clone();
        let stream = StreamClient::new(move |calls| {
            let (mut client, preference) = (opener.clone(), preference.clone());
            async move {
                let answers = client.exchange(calls).await?.into_inner();
                Ok(answers
                    .inspect_ok(move |answers| preference.follow(answers))
                    .boxed())
            }
            .boxed()
        });
        Self {
            client,
            stream,
            renewals,
            interval_start: Mutex::new(Instant::now()),
        }
    }

    /// Whether the caller may try to replace this connection: true at most once in [`REPLACEMENT_INTERVAL`].
    fn claim_replacement(&self) -> bool {
        let mut start = self.interval_start.lock();
        let is_due = start.elapsed() >= REPLACEMENT_INTERVAL;
        if is_due {
            *start = Instant::now();
        }
        is_due
    }

    /// Submits over the stream.
    pub(crate) async fn submit(
        &self,
        request: &v1::SubmitRequest,
        until: Instant,
    ) -> Result<v1::SubmitReply, Status> {
        match self.call(|| Call::Submit(request.clone()), until).await? {
            Answer::Submitted(reply) => Ok(reply),
            _ => Err(mismatched_reply()),
        }
    }

    /// Commits over the stream.
    pub(crate) async fn commit(
        &self,
        request: &v1::CommitTransactionRequest,
        until: Instant,
    ) -> Result<v1::CommitTransactionReply, Status> {
        match self.call(|| Call::Commit(request.clone()), until).await? {
            Answer::Committed(reply) => Ok(reply),
            _ => Err(mismatched_reply()),
        }
    }

    /// Aborts over the stream.
    pub(crate) async fn abort(
        &self,
        request: &v1::AbortTransactionRequest,
        until: Instant,
    ) -> Result<v1::AbortTransactionReply, Status> {
        match self.call(|| Call::Abort(request.clone()), until).await? {
            Answer::Aborted(reply) => Ok(reply),
            _ => Err(mismatched_reply()),
        }
    }

    async fn call(&self, build_call: impl Fn() -> Call, until: Instant) -> Result<Answer, Status> {
        let build_call = || InitiatorCall {
            call: build_call(),
            until,
            trace: Span::current().context(),
        };
        let unary = |call: InitiatorCall| self.call_unary(call.call, until);
        self.stream.call_until(until, build_call, unary).await
    }

    async fn call_unary(&self, call: Call, until: Instant) -> Result<Answer, Status> {
        let mut client = self.client.clone();
        Ok(match call {
            Call::Submit(request) => Answer::Submitted(
                client
                    .submit(request_with_deadline(request, until))
                    .await?
                    .into_inner(),
            ),
            Call::Commit(request) => Answer::Committed(
                client
                    .commit(request_with_deadline(request, until))
                    .await?
                    .into_inner(),
            ),
            Call::Abort(request) => Answer::Aborted(
                client
                    .abort(request_with_deadline(request, until))
                    .await?
                    .into_inner(),
            ),
        })
    }
}

/// Propagates the deadline and the current trace in the request, so that the server stops when the caller
/// does.
pub(crate) fn request_with_deadline<M>(message: M, until: Instant) -> Request<M> {
    let mut request = Request::new(message);
    request.set_timeout(until.saturating_duration_since(Instant::now()));
    if let Some(trace) = Span::current().context() {
        trace.write_to(request.metadata_mut().as_mut());
    }
    request
}

/// The error for a reply that belongs to another call. It leaves the outcome unknown.
fn mismatched_reply() -> Status {
    Status::internal("malformed reply: it belongs to another call")
}

#[cfg(test)]
mod tests {
    use unanimo_proto::identity::Caller;
    use unanimo_transport::TcpConnector;

    use super::*;

    #[test]
    fn each_runtime_keeps_its_connection_until_it_ends() {
        let address = "127.0.0.1:9";
        let shared = (
            Preference::new([address.to_owned()].into()),
            IdentityHeader::of(Caller::Cluster),
        );
        let node = Node::new(address, TcpConnector::shared().as_ref(), shared).unwrap();
        let new_runtime = || {
            runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .unwrap()
        };
        let connection = |runtime: &runtime::Runtime| {
            let _entered = runtime.enter();
            node.connection().unwrap()
        };
        let runtimes: Vec<_> = std::iter::repeat_with(new_runtime).take(16).collect();
        let connections: Vec<_> = runtimes.iter().map(connection).collect();
        for (runtime, first) in runtimes.iter().zip(&connections) {
            assert!(Arc::ptr_eq(&connection(runtime), first));
        }
        drop(runtimes);
        connection(&new_runtime());
        assert_eq!(node.connections.lock().len(), 1);
    }
}
