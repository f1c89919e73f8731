//! The last contact with the leader: when its last message arrived, and when one of its streams broke.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

#[derive(Default)]
pub(in crate::raft) struct LeaderContact {
    last_message: Mutex<Option<Instant>>,
    stream_broke: Notify,
}

impl LeaderContact {
    pub(super) fn note_message(&self) {
        *self.last_message.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether a leader has sent a message within `time`.
    pub(in crate::raft) fn within(&self, time: Duration) -> bool {
        let last = *self.last_message.lock().unwrap_or_else(PoisonError::into_inner);
        last.is_some_and(|last| last.elapsed() <= time)
    }

    /// To be called when a stream of requests breaks, as it does when the leader's process dies.
    pub(super) fn note_broken_stream(&self) {
        self.stream_broke.notify_one();
    }

    pub(super) async fn until_stream_breaks(&self) {
        self.stream_broke.notified().await;
    }
}
