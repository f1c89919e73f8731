//! State shared by all clients of this node: its cluster, identity and vote, the addresses of other nodes,
//! and connections to them.
//!
//! A request is sent only under this node's current vote. A replication task of openraft may outlive this
//! node's leadership. If it put the current commit index into its next request, and the successor had advanced
//! that index, the request would claim, under the old vote, that entries of a later term are committed, and a
//! follower that still knows the old vote would commit its own entries at those indexes.

use std::sync::Arc;
use std::time::Duration;

use tonic::metadata::MetadataMap;
use unanimo_core::ClusterId;
use unanimo_core::mutants::{self, Mutant};
use unanimo_journal::DiskExecutor;
use unanimo_proto::identity::add_cluster_identity;
use unanimo_transport::Connector;

use super::addresses::Addresses;
use super::connection_pool::ConnectionPool;
use super::reachability::{RaftCalls, Reachability};
use crate::raft::adapter::type_config::Vote;
use crate::raft::log::store::LogStore;
use crate::raft::snapshot::transfers::SnapshotTransfers;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::{NodeId, ReplicaOptions};

/// openraft's factory of clients. Clones share their state.
#[derive(Clone)]
pub(in crate::raft) struct Network {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) connector: Arc<dyn Connector>,
    pub(super) addresses: Arc<Addresses>,
    pub(super) connections: Arc<ConnectionPool>,
    pub(super) followers: Arc<Reachability>,
    pub(super) voters: Arc<Reachability>,
    pub(super) background: DiskExecutor,
    /// Timeout of a reply in a stream. Tolerates short stalls of a follower's disk, because a new stream
    /// costs more than the wait.
    pub(super) reply_timeout: Duration,
    transfers: SnapshotTransfers,
    log: LogStore,
    /// The source of the cluster's identity. None in tests of the network alone.
    machine: Option<StateMachine>,
}

impl Network {
    pub(in crate::raft) fn new(
        options: &ReplicaOptions,
        connector: Arc<dyn Connector>,
        log: LogStore,
        background: DiskExecutor,
    ) -> Self {
        let reply_timeout = Duration::from_millis(options.election_max_ms);
        Self {
            cluster: options.cluster.clone(),
            node: options.node,
            connector,
            addresses: Arc::new(Addresses::new(options.peers.clone())),
            connections: Arc::default(),
            followers: Arc::new(Reachability::new(RaftCalls::Replication, reply_timeout)),
            voters: Arc::new(Reachability::new(RaftCalls::Votes, 5 * reply_timeout)),
            background,
            reply_timeout,
            transfers: SnapshotTransfers::default(),
            log,
            machine: None,
        }
    }

    /// Makes every call carry the cluster identity that is stored in `machine`.
    pub(in crate::raft) fn with_cluster_identity(self, machine: StateMachine) -> Self {
        let machine = Some(machine);
        Self { machine, ..self }
    }

    pub(super) fn add_identity(&self, metadata: &mut MetadataMap) {
        if let Some(settings) = self.machine.as_ref().and_then(StateMachine::settings) {
            add_cluster_identity(metadata, settings.identity);
        }
    }

    pub(in crate::raft) fn addresses(&self) -> &Arc<Addresses> {
        &self.addresses
    }

    pub(in crate::raft) fn transfers(&self) -> &SnapshotTransfers {
        &self.transfers
    }

    /// Refuses to send under a vote that this node no longer holds. Must run after the request is built:
    /// openraft saves a new vote before it acts on it, so a request that contains data from a later vote then
    /// always fails this check.
    pub(super) fn check_vote(&self, vote: &Vote) -> Result<(), String> {
        let held = self.log.vote();
        if held.is_some_and(|held| held.leader_id == vote.leader_id) || mutants::is_on(Mutant::M34) {
            return Ok(());
        }
        Err(format!("this node no longer holds the vote {vote}"))
    }
}
