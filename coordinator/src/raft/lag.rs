//! This node's replication lag. Supplies the clock and the applied index to [`ReplicationLag`], which has the
//! rules.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use unanimo_core::coordinator::ReplicationLag;

use super::state_machine::StateMachine;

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
        self.lag.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
