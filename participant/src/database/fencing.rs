//! Fencing of silent processes. The database server keeps the sessions and locks of a process that is paused,
//! or whose machine or network has failed, so the other processes kill these sessions.
//!
//! Safety does not depend on the failure detector: for a process that is still alive, fencing only resets its
//! connections.
//!
//! A process may also be *locked out*: a pool has no connection left and cannot log in, as with a stale
//! password or without free file descriptors. Heartbeats would still succeed on their open connection, and
//! coordinators would keep sending transactions. So the process suspends its heartbeats, and the other
//! processes fence and deregister it.

use std::error::Error;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use unanimo_core::error_chain;

use crate::{ParticipantId, ResourceError};

/// Maximum interval between two timely heartbeats. The regular interval is one second.
const MAX_INTERVAL: Duration = Duration::from_secs(2);

/// How long the heartbeats of a process must have been timely before it fences another.
const MIN_STREAK: Duration = Duration::from_secs(3);

/// Tracks whether this process's own heartbeats are timely. After a stall of the server all processes look
/// silent, and the first process to send a heartbeat must not fence the others.
#[derive(Debug, Default)]
pub struct LocalHealth(Mutex<Option<HeartbeatStreak>>);

#[derive(Clone, Copy, Debug)]
struct HeartbeatStreak {
    first: Instant,
    last: Instant,
}

impl LocalHealth {
    /// Records the reply to a heartbeat. Returns whether this process may fence the processes that the reply
    /// shows as silent.
    pub fn note_heartbeat(&self) -> bool {
        let mut streak = self.0.lock();
        let now = Instant::now();
        let unbroken = streak.filter(|streak| now - streak.last <= MAX_INTERVAL);
        let first = unbroken.map_or(now, |streak| streak.first);
        *streak = Some(HeartbeatStreak { first, last: now });
        now - first >= MIN_STREAK
    }
}

/// Logs the fencing of the process at `address`. `killed` is the number of killed sessions; a process that
/// has exited has none.
pub fn log_fencing(participant: &ParticipantId, address: &str, killed: Result<usize, impl Error>) {
    match killed {
        Ok(0) => {}
        Ok(sessions) => {
            tracing::warn!(%participant, address, sessions, "fenced a process without heartbeats: killed its database sessions");
        }
        Err(error) => tracing::warn!(
            %participant, address, error = error_chain(&error),
            "cannot fence a process without heartbeats; its locks remain until the server's idle timeouts"
        ),
    }
}

/// Decides whether to send a heartbeat, given the result of the pools' `check_login` for those that
/// transactions need.
///
/// The last live process continues despite a lockout, because its decisions may release the locks that keep
/// the server's connections busy. `has_live_peer` must use the pool for lookups and syncs: without that pool
/// the process cannot finish any branch.
///
/// # Errors
///
/// [`ResourceError::Unavailable`] if the heartbeat must not be sent.
pub async fn admit_heartbeat(
    logins: Result<(), impl Error>,
    has_live_peer: impl Future<Output = Result<bool, ResourceError>>,
) -> Result<(), ResourceError> {
    match logins {
        Err(error) if has_live_peer.await.unwrap_or(true) => Err(ResourceError::unavailable(format!(
            "heartbeats suspended until this process can log in to the database: {}",
            error_chain(&error)
        ))),
        Err(_) | Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_process_fences_only_after_three_seconds_of_timely_heartbeats() {
        let (health, start) = (LocalHealth::default(), Instant::now());
        let mut fences_at = Vec::new();
        for second in [0, 1, 2, 3, 5, 8, 8, 8, 9, 10, 11] {
            advance(Duration::from_secs(second) - start.elapsed()).await;
            fences_at.extend(health.note_heartbeat().then_some(second));
        }
        assert_eq!(fences_at, [3, 5, 11]);
    }
}
