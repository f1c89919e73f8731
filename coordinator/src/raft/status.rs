//! The status of a replica, translated from openraft's metrics, and its replication lag.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::{Instant as _, LogIdOptionExt as _, ServerState};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_core::coordinator::ReplicationLag;

use super::adapter::type_config::{Metrics, TypeConfig, leads};
use super::state_machine::StateMachine;
use super::types::{Leader, Leadership, NodeId, NodeStatus, ReplicaStatus, Role};

pub(super) fn leadership(metrics: &Metrics) -> Leadership {
    let stopped = metrics.running_state.is_err();
    Leadership {
        leader: if stopped { None } else { leader(metrics) },
        this_node_leads: !stopped && leads(metrics),
        term: metrics.current_term,
    }
}

fn leader(metrics: &Metrics) -> Option<Leader> {
    let node = metrics.current_leader?;
    let address = metrics.membership_config.get_node(&node)?.addr.clone();
    Some(Leader {
        node: NodeId(node),
        address,
        term: metrics.current_term,
    })
}

/// Time since a majority last confirmed this leader; none if there was no confirmation, or this node is not
/// the leader.
pub(super) fn since_quorum(metrics: &Metrics) -> Option<Duration> {
    if !leads(metrics) || metrics.running_state.is_err() {
        return None;
    }
    if metrics
        .membership_config
        .voter_ids()
        .all(|voter| voter == metrics.id)
    {
        // A single voter is its own majority.
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.map(|at| at.elapsed())
}

pub(super) fn of(metrics: &Metrics, known_nodes: BTreeSet<u64>, log_syncs: u64) -> ReplicaStatus {
    let membership = &metrics.membership_config;
    let voters: Vec<u64> = membership.voter_ids().collect();
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let nodes = membership.nodes().map(|(id, node)| NodeStatus {
        node: NodeId(*id),
        address: node.addr.clone(),
        voter: voters.contains(id),
        matched: metrics
            .replication
            .as_ref()
            .and_then(|matched| matched.get(id)?.index()),
        since_reply_ms: last_answer(metrics, *id).map(|at| millis(at.elapsed())),
    });
    ReplicaStatus {
        node: NodeId(metrics.id),
        role: role(metrics),
        term: metrics.current_term,
        leader: leadership(metrics).leader,
        last_log: metrics.last_log_index,
        applied: metrics.last_applied.index(),
        snapshot: metrics.snapshot.index(),
        purged: metrics.purged.index(),
        nodes: nodes.collect(),
        known_nodes: known_nodes.into_iter().map(NodeId).collect(),
        changing: membership.get_joint_config().len() > 1,
        since_quorum_ms: since_quorum(metrics).map(millis),
        log_syncs,
    }
}

fn last_answer(metrics: &Metrics, node: u64) -> Option<openraft::alias::InstantOf<TypeConfig>> {
    metrics.heartbeat.as_ref()?.get(&node)?.as_ref().map(|at| **at)
}

fn role(metrics: &Metrics) -> Role {
    if metrics.running_state.is_err() {
        return Role::Stopped;
    }
    match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

/// Supplies the clock and the applied index to [`ReplicationLag`], which has the rules.
pub(crate) struct LagMeter {
    lag: Mutex<ReplicationLag>,
    machine: StateMachine,
    started: Instant,
}

impl LagMeter {
    pub(super) fn new(machine: StateMachine) -> Self {
        Self {
            lag: Mutex::default(),
            machine,
            started: Instant::now(),
        }
    }

    /// Records the commit index in a message of the leader.
    pub(super) fn note_commit_index(&self, leader_commit: u64) {
        let applied = self.machine.applied_index();
        self.lock()
            .receive(leader_commit, applied, self.started.elapsed());
    }

    /// Records that this node has applied its own proposal.
    pub(crate) fn note_own_commit(&self, proposed_at: Instant) {
        self.lock()
            .note_own_commit(proposed_at.duration_since(self.started));
    }

    /// How far this node's table is behind the leader's; none if it has not caught up since its start.
    pub(crate) fn measure(&self) -> Option<Duration> {
        let applied = self.machine.applied_index();
        self.lock().measure(applied, self.started.elapsed())
    }

    fn lock(&self) -> MutexGuard<'_, ReplicationLag> {
        self.lag.lock()
    }
}
