//! Group commit for a table: many callers wait for one checkpoint.

mod queue;
pub(crate) mod writer;

use std::fmt;
use std::future::Future;
use std::sync::Arc;

use futures::channel::oneshot;

use crate::checkpointer::queue::CheckpointQueue;
use crate::{CheckpointWriter, Table, TableError};

/// Group commit: while one checkpoint is being written, all further callers wait for the next one, and share
/// it.
///
/// Clones are handles of the same checkpointer. The [`CheckpointWriter`] has to run, on a separate thread
/// ([`spawn`](CheckpointWriter::spawn)) or step by step in a simulation. The queue of callbacks is unbounded,
/// so the callers have to limit how many of their requests are waiting.
///
/// The first failed checkpoint is final (R10): every waiting and every later caller gets the same error.
#[derive(Clone)]
pub struct Checkpointer {
    handle: Arc<CloseOnDrop>,
}

/// Drop guard: closes the queue when the last handle is dropped, so that the writer ends.
struct CloseOnDrop {
    queue: Arc<CheckpointQueue>,
}

impl Checkpointer {
    /// A handle, and the writer, which the caller has to run.
    pub fn new(table: Arc<dyn Table>) -> (Self, CheckpointWriter) {
        let queue = Arc::new(CheckpointQueue::default());
        let handle = Arc::new(CloseOnDrop {
            queue: Arc::clone(&queue),
        });
        (Self { handle }, CheckpointWriter::new(table, queue))
    }

    /// Calls back when everything that was applied before this call is on disk. Callbacks run on the writer's
    /// thread, in the order of the calls, so they must be short and must not block. After the checkpointer
    /// has closed or failed, the callback runs immediately, on the caller's thread.
    ///
    /// After an error it is unknown whether the applied changes are durable.
    pub fn durable(&self, callback: impl FnOnce(Result<(), TableError>) + Send + 'static) {
        self.handle.queue.enqueue(Box::new(callback), true);
    }

    /// As [`durable`](Self::durable), for a caller that may linger: the writer delays the checkpoint by up to
    /// 100 ms, so that more callers share it. A resource manager's `commit` should not wait for it, because
    /// the initiator waits for that call.
    pub fn durable_soon(&self, callback: impl FnOnce(Result<(), TableError>) + Send + 'static) {
        self.handle.queue.enqueue(Box::new(callback), false);
    }

    /// As [`durable`](Self::durable), but returns a future, which may be dropped at any time. The request is
    /// queued by this call, before the future is first polled.
    ///
    /// # Errors
    ///
    /// The errors of [`Table::checkpoint`], and [`TableError::Closed`].
    pub fn wait_durable(&self) -> impl Future<Output = Result<(), TableError>> + Send + 'static {
        let (sender, receiver) = oneshot::channel();
        self.durable(move |result| {
            // The receiver is gone if the future was dropped.
            let _ = sender.send(result);
        });
        async move { receiver.await.unwrap_or(Err(TableError::Closed)) }
    }

    /// Registers a hook, which runs once when a checkpoint fails, or immediately if one has failed. After a
    /// failure the process must stop serving. Hooks run before any waiting caller gets the error.
    pub fn on_failure(&self, hook: impl FnOnce(TableError) + Send + 'static) {
        self.handle.queue.on_failure(Box::new(hook));
    }

    /// Refuses further callers. The writer ends after a last checkpoint for the waiting callers.
    pub fn close(&self) {
        self.handle.queue.close();
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.queue.close();
    }
}

impl fmt::Debug for Checkpointer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Checkpointer")
            .field("waiting", &self.handle.queue.len())
            .finish_non_exhaustive()
    }
}
