//! Keeps a node that lost its log from voting twice in a term.
//!
//! A node with an empty log is either new or has lost its data. It answers no other node before it is
//! admitted as new. Before its first vote or acknowledgement, it writes the `Formed` marker outside of the
//! log. If the log is lost later, the marker shows that the node is not new.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tonic::Status;
use unanimo_journal::DiskExecutor;
use unanimo_proto::{ErrorReason, refusal};

use crate::raft::adapter::runtime::run_blocking;
use crate::raft::failure::NodeFailure;

/// Writes the marker durably.
type WriteMarker = Box<dyn FnOnce() -> io::Result<()> + Send>;

pub(in crate::raft) struct RejoinGuard {
    admitted: AtomicBool,
    /// Whether the marker is durable or not needed.
    marked: AtomicBool,
    write_marker: Mutex<Option<WriteMarker>>,
    /// Held during the write, so that other answers wait for it.
    writing: tokio::sync::Mutex<()>,
    background: DiskExecutor,
    failure: NodeFailure,
}

impl RejoinGuard {
    pub(in crate::raft) fn new(is_admitted: bool, background: DiskExecutor, failure: NodeFailure) -> Self {
        Self {
            admitted: AtomicBool::new(is_admitted),
            marked: AtomicBool::new(is_admitted),
            write_marker: Mutex::new(None),
            writing: tokio::sync::Mutex::new(()),
            background,
            failure,
        }
    }

    /// Lets the node answer. `write_marker` runs before the first vote or acknowledgement.
    pub(in crate::raft) fn admit(&self, write_marker: WriteMarker) {
        if !self.admitted.load(Ordering::Acquire) {
            *self.write_marker.lock() = Some(write_marker);
            self.admitted.store(true, Ordering::Release);
        }
    }

    pub(super) fn is_admitted(&self) -> bool {
        self.admitted.load(Ordering::Acquire)
    }

    /// Has to run before every reply that other nodes count towards a quorum: votes, and acknowledgements of
    /// entries and snapshots.
    pub(super) async fn ensure_marked(self: &Arc<Self>) -> Result<(), Status> {
        if self.marked.load(Ordering::Acquire) {
            return Ok(());
        }
        // The write runs in its own task. Otherwise a cancelled call would drop it, and no later call could
        // retry it.
        let writing = tokio::spawn(Arc::clone(self).mark());
        if let Err(error) = writing.await {
            self.failure
                .report(format!("cannot write the membership marker: {error}"));
        }
        if self.marked.load(Ordering::Acquire) {
            return Ok(());
        }
        Err(refusal(
            ErrorReason::StorageFailed,
            "the storage of this node has failed",
        ))
    }

    async fn mark(self: Arc<Self>) {
        let _writing = self.writing.lock().await;
        let write = self.write_marker.lock().take();
        let Some(write) = write else { return };
        let written = run_blocking(self.background, write).await;
        if let Err(error) = written.and_then(|written| written) {
            // R10. The node stays without a marker, so it sends no vote or acknowledgement.
            self.failure
                .report(format!("cannot write the membership marker: {error}"));
        } else {
            self.marked.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    /// If the write were cancelled, the node would neither answer nor fail.
    #[tokio::test]
    async fn a_cancelled_call_does_not_cancel_the_marker() {
        let failure = NodeFailure::new();
        let guard = Arc::new(RejoinGuard::new(false, DiskExecutor::Threads, failure.clone()));
        let (started, has_started) = mpsc::channel();
        let (finish, may_finish) = mpsc::channel::<()>();
        guard.admit(Box::new(move || {
            started.send(()).map_err(io::Error::other)?;
            may_finish.recv().map_err(io::Error::other)
        }));
        let cancelled = tokio::spawn({
            let guard = Arc::clone(&guard);
            async move { guard.ensure_marked().await }
        });
        tokio::task::spawn_blocking(move || has_started.recv())
            .await
            .unwrap()
            .unwrap();
        cancelled.abort();
        assert!(cancelled.await.unwrap_err().is_cancelled());
        finish.send(()).unwrap();
        let answered = tokio::time::timeout(Duration::from_secs(60), guard.ensure_marked()).await;
        answered.unwrap().unwrap();
        assert_eq!(failure.reason(), None);
    }
}
