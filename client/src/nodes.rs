//! The coordinator nodes, with failover between them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use unanimo_core::table::ClusterIdentity;
use unanimo_core::{Address, AddressError};
use unanimo_proto::identity::IdentityHeader;
use unanimo_transport::{BadAddress, Connector};

use crate::ClientError;
use crate::node::{Connection, Node};
use crate::preference::Preference;

/// A call that is cancelled sooner than this causes no failover: its node may be healthy.
const MIN_SUSPICIOUS_WAIT: Duration = Duration::from_millis(100);

/// All nodes, with a preferred one.
///
/// Any node serves any call, because followers forward it to the leader. So the client stays with a node that
/// answers, and fails over from one that does not. A follower names the leader in its replies on the stream,
/// and later calls prefer that leader.
#[derive(Clone)]
pub(crate) struct Nodes {
    nodes: Arc<[Arc<Node>]>,
    preference: Preference,
    identity: IdentityHeader,
    /// Nodes whose last answer was that they belong to another cluster.
    foreign: Arc<Mutex<BTreeSet<usize>>>,
    /// Nodes that require TLS or refused the client's certificate, or whose certificate the client refused. A
    /// node leaves this set when it answers a call.
    tls_failed: Arc<Mutex<BTreeSet<usize>>>,
    /// The number of answered attempts, on all nodes.
    answers: Arc<AtomicU64>,
}

/// Drop guard: fails over to another node if an attempt is cancelled while the client gets no answers.
/// Otherwise a caller whose own timeout is shorter than the ping timeout would keep calling a frozen node.
pub(crate) struct CancellationGuard<'a> {
    nodes: &'a Nodes,
    index: usize,
    connection: &'a Arc<Connection>,
    started: Instant,
    answers: u64,
}

impl<'a> CancellationGuard<'a> {
    pub(crate) fn new(nodes: &'a Nodes, index: usize, connection: &'a Arc<Connection>) -> Self {
        Self {
            nodes,
            index,
            connection,
            started: Instant::now(),
            answers: nodes.answers.load(Ordering::Relaxed),
        }
    }
}

impl Drop for CancellationGuard<'_> {
    fn drop(&mut self) {
        if self.started.elapsed() >= MIN_SUSPICIOUS_WAIT
            && self.nodes.answers.load(Ordering::Relaxed) == self.answers
        {
            self.nodes.avoid(self.index);
            self.nodes.reconnect_single_address(self.connection);
        }
    }
}

impl Nodes {
    pub(crate) fn new(
        addresses: &[String],
        connector: &dyn Connector,
        identity: IdentityHeader,
    ) -> Result<Self, ClientError> {
        if addresses.is_empty() {
            return Err(ClientError::NoCoordinators);
        }
        let addresses = addresses.iter().map(|address| address.parse::<Address>());
        let addresses: Result<Arc<[String]>, AddressError> =
            addresses.map(|address| Ok(address?.to_string())).collect();
        let preference = Preference::new(addresses.map_err(BadAddress::new)?);
        let node = |address: &String| {
            Ok(Arc::new(Node::new(
                address,
                connector,
                (preference.clone(), identity.clone()),
            )?))
        };
        let nodes: Result<Arc<[_]>, BadAddress> = preference.addresses().iter().map(node).collect();
        Ok(Self {
            nodes: nodes?,
            preference,
            identity,
            foreign: Arc::default(),
            tls_failed: Arc::default(),
            answers: Arc::default(),
        })
    }

    /// Adds this identity to later calls. Retires the open streams, because a node checks the identity only
    /// when a stream opens.
    pub(crate) fn set_identity(&self, identity: ClusterIdentity) {
        self.identity.set(Some(identity));
        for node in self.nodes.iter() {
            node.retire_streams();
        }
    }

    /// Whether every call carries an identity.
    pub(crate) fn has_identity(&self) -> bool {
        self.identity.known().is_some()
    }

    pub(crate) fn count(&self) -> usize {
        self.nodes.len()
    }

    /// The node to try, with its index for [`Nodes::avoid`].
    pub(crate) fn preferred(&self) -> (usize, Arc<Node>) {
        let index = self.preference.preferred();
        (index, Arc::clone(&self.nodes[index]))
    }

    /// Fails over to the next node, unless another call has done so.
    pub(crate) fn avoid(&self, index: usize) {
        self.preference.avoid(index);
    }

    /// With one address, failover needs a new connection, which a load balancer or DNS may route to another
    /// node.
    pub(crate) fn reconnect_single_address(&self, connection: &Arc<Connection>) {
        if let [node] = &*self.nodes {
            node.replace(Arc::clone(connection));
        }
    }

    /// Fails over from a node after a TLS or certificate failure. Returns whether this is the first such
    /// failure since the node's last answer.
    pub(crate) fn avoid_refused(&self, index: usize) -> bool {
        self.preference.avoid_refused(index);
        let mut tls_failed = self.tls_failed.lock();
        tls_failed.insert(index)
    }

    /// Notes that the node has answered a call, with a result or with a refusal that does not concern
    /// certificates.
    pub(crate) fn note_answered(&self, index: usize) {
        self.answers.fetch_add(1, Ordering::Relaxed);
        let mut tls_failed = self.tls_failed.lock();
        tls_failed.remove(&index);
    }

    /// Whether TLS or certificates prevent calls to every node.
    pub(crate) fn are_all_refused(&self) -> bool {
        let tls_failed = self.tls_failed.lock();
        tls_failed.len() == self.nodes.len()
    }

    /// Notes whether the node that answered belongs to another cluster.
    pub(crate) fn note_foreign(&self, index: usize, is_foreign: bool) {
        let mut foreign = self.foreign.lock();
        if is_foreign {
            foreign.insert(index);
        } else {
            foreign.remove(&index);
        }
    }

    /// Whether every node belongs to another cluster, according to its last answer.
    pub(crate) fn are_foreign(&self) -> bool {
        let foreign = self.foreign.lock();
        foreign.len() == self.nodes.len()
    }
}
