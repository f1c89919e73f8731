//! Whether a node can serve calls. Readiness differs from liveness: a node that waits for an election is
//! alive, and a restart would only prolong the wait.

use std::sync::{Arc, OnceLock};

use thiserror::Error;
use tokio_util::sync::CancellationToken;

use crate::driver::Driver;
use crate::raft::Replica;

/// The readiness of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Readiness {
    replica: Replica,
    driver: Driver,
    stopping: CancellationToken,
}

/// Why a node would refuse calls at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum NotReady {
    #[error("this node is starting")]
    Starting,
    #[error("this node is stopping")]
    Stopping,
    #[error("this node has not formed or joined a cluster yet")]
    NotFormed,
    #[error("this node was elected, but a quorum has not confirmed its leadership yet")]
    NotConfirmed,
    #[error(
        "this node knows no leader: the cluster is electing one, a majority of its nodes is down, or this node is \
         disconnected or was removed"
    )]
    NoLeader,
}

impl Readiness {
    pub(crate) fn new(replica: Replica, driver: Driver) -> Self {
        Self {
            replica,
            driver,
            stopping: CancellationToken::new(),
        }
    }

    /// Makes every later readiness check fail with `Stopping`.
    pub(crate) fn stop(&self) {
        self.stopping.cancel();
    }

    /// Succeeds if this node is a leader that a quorum has confirmed, or has a live leader to forward calls
    /// to.
    pub(crate) fn check(&self) -> Result<(), NotReady> {
        if self.stopping.is_cancelled() {
            return Err(NotReady::Stopping);
        }
        if self.driver.is_ready() {
            return Ok(());
        }
        if self.replica.leadership().borrow().this_node_leads {
            return Err(NotReady::NotConfirmed);
        }
        if self.replica.has_live_leader() {
            return Ok(());
        }
        Err(if self.replica.is_formed() {
            NotReady::NoLeader
        } else {
            NotReady::NotFormed
        })
    }
}

/// The readiness of a node that may not have started yet.
#[derive(Clone, Default)]
pub(crate) struct ReadinessSlot(Arc<OnceLock<Readiness>>);

impl ReadinessSlot {
    /// Called once the node has started. A slot is for one node; later calls have no effect.
    pub(crate) fn fill(&self, readiness: Readiness) {
        let _ = self.0.set(readiness);
    }

    /// The node's driver, once the node has started.
    pub(crate) fn driver(&self) -> Option<&Driver> {
        self.0.get().map(|readiness| &readiness.driver)
    }

    pub(crate) fn check(&self) -> Result<(), NotReady> {
        self.0.get().map_or(Err(NotReady::Starting), Readiness::check)
    }
}
