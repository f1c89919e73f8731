//! Kills and restarts the processes and servers of a cluster under load.
//!
//! A [`Killer`] injects [`Fault`]s into a [`Target`], and ends each outage after its time. Whenever it waits,
//! it restarts what is due and fails if a process has exited by itself. It has three paces:
//!
//! | To kill | Use |
//! |---|---|
//! | at intervals, or at shares of a load that never waits | [`Killer::follow`] with a [`Schedule`] |
//! | each victim in turn, with some progress between them | [`Killer::in_turn`] |
//! | when the caller says so | [`Killer::restart`], or [`Killer::inject`] |
//!
//! [`Killer::finish`] brings everything back, and returns the [`Kill`]s.

mod killer;
mod schedule;

use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;
use unanimo_core::Timestamp;

use crate::{Cluster, ProcessError};

pub use killer::Killer;
pub use schedule::{Extent, Schedule};

/// What a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim<R> {
    /// The node that leads at the time.
    Leader,
    /// The process or server with this role.
    Role(R),
}

/// What happens to a victim.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// `kill -9`, and a restart after this time.
    Down(Duration),
    /// `kill -9`, and a restart by [`Killer::restore`].
    DownUntilRestored,
    /// SIGSTOP, and SIGCONT after this time. Servers cannot be paused.
    Paused(Duration),
}

/// A victim, and what happens to it.
pub type Fault<R> = (Victim<R>, Outage);

/// A fault that was injected.
#[derive(Clone, Copy, Debug)]
pub struct Kill<R> {
    /// The victim as the fault named it.
    pub victim: Victim<R>,
    /// The process or server that was hit.
    pub role: R,
    /// The time just before the signal.
    pub at: Instant,
    /// The wall clock before and after the signal, for comparisons with what other processes recorded.
    pub between: (Timestamp, Timestamp),
    /// For [`Victim::Leader`], the time until a leader accepted transactions again.
    pub without_leader: Option<Duration>,
}

/// How far a load is.
#[derive(Clone, Copy, Debug)]
pub struct LoadState {
    /// The number of operations that have ended.
    pub finished: usize,
    /// Whether the load has ended.
    pub is_over: bool,
}

/// A deployment whose processes can be killed. A plain [`Cluster`] is one.
pub trait Target {
    /// The names of the processes and servers.
    type Role: Copy + Ord + Display;

    /// The processes and servers.
    fn cluster(&mut self) -> &mut Cluster<Self::Role>;

    /// Whether the services have started, so that one of them, or a server, can be spared. The error names
    /// what is missing.
    fn is_ready(&mut self) -> impl Future<Output = Result<(), String>> {
        async { Ok(()) }
    }

    /// Runs before each `kill -9`, to save what the process has only in memory.
    fn before_kill(&mut self, _role: Self::Role) -> impl Future<Output = ()> {
        async {}
    }

    /// Starts a killed process.
    fn start_again(&mut self, role: Self::Role) -> Result<(), ProcessError> {
        self.cluster().start(role)
    }

    /// Deals with processes that have exited by themselves. By default such an exit is an error.
    fn supervise(&mut self) -> Result<(), ProcessError> {
        self.cluster().check()
    }

    /// Announces the start or the end of an outage.
    fn report(&mut self, event: &str) {
        tracing::info!("{event}");
    }
}

impl<R: Copy + Ord + Display> Target for Cluster<R> {
    type Role = R;

    fn cluster(&mut self) -> &mut Self {
        self
    }
}
