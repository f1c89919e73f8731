//! The journal of a participant without a data folder: tables in the service's database. Only for services
//! with reservations.
//!
//! The record of a promise is a column of its reservation, so one commit stores both. XA does not allow this:
//! the changes of a prepared branch are invisible, so no other process could find its record and inquire
//! about it.
//!
//! # Generations
//!
//! Each process has a *liveness lock*: a named lock (`GET_LOCK`) on a separate connection. The server
//! releases it when the connection ends. A generation lasts as long as any of its processes holds its lock.
//! After a restart of the server, and on a copy of the data, no process holds a liveness lock. So the first
//! process begins the next generation, and promises nothing until the cluster has compared the data with the
//! positions that it knows (R11). This needs no clock, privilege or binary log. The statement that allocates
//! a position checks that its process still holds the lock.
//!
//! # Positions
//!
//! `AUTO_INCREMENT` allocates a promise's position just before its commit, without a lock that would delay
//! other promises. So a copy of the data that has this position also has all commits from before the position
//! was allocated. The journal's position is the highest position stored in it. Therefore the row of an ended
//! promise is not deleted before a higher position is stored.
//!
//! - **A crash** loses no position that the cluster has seen, because each was committed first.
//! - **An older copy** has a lower position than the cluster knows, and is refused. A copy with the latest
//!   position may still lack an earlier promise whose commit was in progress. The Commit of that promise
//!   finds no reservation, which raises an alarm. Once the transaction is closed, a process that did not make
//!   the promise acknowledges the Commit without an effect.
//! - **A dump that is loaded into the running server** makes positions repeat. The processes detect this and
//!   exit.
//! - **A suspended process** finds, when it resumes, that its connections were killed, that its generation
//!   has ended, or that the transaction has a row or is closed.

mod heartbeat;
mod processes;
pub(crate) mod tables;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::table::Witness;
use unanimo_core::{Generation, Position};
use unanimo_participant::ResourceError;
use unanimo_participant::database::CallBatcher;
use unanimo_participant::shared_journal::SharedState;

use heartbeat::HeartbeatConnection;

/// This process's view of the journal.
#[derive(Default)]
pub(crate) struct JournalView {
    heartbeat: tokio::sync::Mutex<Option<HeartbeatConnection>>,
    state: Mutex<State>,
    syncs: CallBatcher<Witness>,
}

#[derive(Clone, Debug, Default)]
struct State {
    liveness: Option<LivenessLock>,
    generation: Generation,
    /// The highest position that this process has seen in this generation.
    position: u64,
}

/// The lock that proves that this process is alive. Each promise and sync checks it, to ensure that the
/// process belongs to the current generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LivenessLock {
    pub(crate) generation: Generation,
    pub(crate) name: String,
    /// Whether the cluster has confirmed the generation.
    pub(crate) is_confirmed: bool,
}

impl JournalView {
    pub(crate) fn syncs(&self) -> &CallBatcher<Witness> {
        &self.syncs
    }

    /// The liveness lock. None if this process has lost it.
    pub(crate) fn liveness(&self) -> Option<LivenessLock> {
        self.state().liveness.clone()
    }

    /// The liveness lock, if the cluster has confirmed the generation.
    pub(crate) fn confirmed(&self) -> Option<LivenessLock> {
        self.liveness().filter(|liveness| liveness.is_confirmed)
    }

    /// Records that the cluster has confirmed the generation.
    pub(crate) fn confirm(&self, generation: Generation) {
        if let Some(liveness) = &mut self.state().liveness
            && liveness.generation == generation
        {
            liveness.is_confirmed = true;
        }
    }

    /// Records that this process has lost its liveness lock: the server has restarted, or the address leads
    /// to another server.
    pub(crate) fn record_lock_loss(&self, liveness: &LivenessLock) {
        let mut state = self.state();
        if state
            .liveness
            .as_ref()
            .is_some_and(|now| now.name == liveness.name)
        {
            state.liveness = None;
        }
    }

    fn set_liveness(&self, name: String, shared_state: &SharedState) {
        let generation = shared_state.witness.generation;
        let mut state = self.state();
        if state.generation != generation {
            // In a new generation the known position starts at 0, because the cluster compares the data
            // before the first promise.
            (state.generation, state.position) = (generation, 0);
        }
        state.liveness = Some(LivenessLock {
            generation,
            name,
            is_confirmed: shared_state.is_confirmed,
        });
    }

    /// The highest position that this process knows.
    pub(crate) fn position(&self) -> u64 {
        self.state().position
    }

    /// Records the position of a promise. It may be lower than the highest one, because promises are
    /// committed concurrently.
    pub(crate) fn record_promise(&self, liveness: &LivenessLock, position: u64) -> Witness {
        let mut state = self.state();
        if state.generation == liveness.generation {
            state.position = state.position.max(position);
        }
        Witness {
            generation: liveness.generation,
            position: Position(position),
        }
    }

    /// Records the position that a sync has allocated. Returns an error unless it is higher than `before`,
    /// the highest position known before the sync.
    pub(crate) fn record_sync(
        &self,
        liveness: &LivenessLock,
        position: u64,
        before: u64,
    ) -> Result<Witness, ResourceError> {
        if position <= before {
            return Err(ResourceError::failed(format!(
                "journal position {position} does not follow {before}: an older copy of the journal tables was restored"
            )));
        }
        Ok(self.record_promise(liveness, position))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}
