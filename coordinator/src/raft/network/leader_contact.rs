//! The last contact with the leader: when its last message arrived, when one of its streams broke, and how far this node lags behind it.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;
use unanimo_core::coordinator::ReplicationLag;

pub(in crate::raft) struct LeaderContact {
    last_message: Mutex<Option<Instant>>,
    stream_broke: Notify,
    lag: Mutex<ReplicationLag>,
    started: Instant,
}

impl LeaderContact {
    pub(in crate::raft) fn new() -> Self {
        Self {
            last_message: Mutex::default(),
            stream_broke: Notify::new(),
            lag: Mutex::default(),
            started: Instant::now(),
        }
    }

    pub(super) fn note_message(&self) {
        *self.last_message.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether a leader has sent a message within `time`.
    pub(in crate::raft) fn within(&self, time: Duration) -> bool {
        let last = *self.last_message.lock().unwrap_or_else(PoisonError::into_inner);
        last.is_some_and(|last| last.elapsed() <= time)
    }

    pub(super) fn note_commit_index(&self, leader_commit: u64, applied: u64) {
        self.lock_lag()
            .receive(leader_commit, applied, self.started.elapsed());
    }

    pub(in crate::raft) fn note_own_commit(&self, proposed_at: Instant) {
        self.lock_lag().lead(proposed_at.duration_since(self.started));
    }

    pub(in crate::raft) fn lag(&self, applied: u64) -> Option<Duration> {
        self.lock_lag().measure(applied, self.started.elapsed())
    }

    fn lock_lag(&self) -> MutexGuard<'_, ReplicationLag> {
        self.lag.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// To be called when a stream of requests breaks, as it does when the leader's process dies.
    pub(super) fn note_broken_stream(&self) {
        self.stream_broke.notify_one();
    }

    pub(super) async fn until_stream_breaks(&self) {
        self.stream_broke.notified().await;
    }
}
