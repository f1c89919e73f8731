//! The task that reads a subscription ahead of its consumer.

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::limits::prefetch_limit;
use crate::{Delivery, SubscribeError};

/// The task's end of the queue, for deliveries and errors.
pub type DeliverySender<R> = mpsc::Sender<Result<Delivery<R>, SubscribeError>>;

/// A queue of deliveries, filled by a task that is cancelled when the queue is dropped.
#[derive(Debug)]
pub struct Deliveries<R> {
    queue: mpsc::Receiver<Result<Delivery<R>, SubscribeError>>,
    _reader: JoinSet<()>,
}

impl<R> Deliveries<R> {
    /// Starts the task, which queues at most `prefetch` deliveries.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn read<F>(prefetch: usize, reader: impl FnOnce(DeliverySender<R>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, queue) = mpsc::channel(prefetch_limit(prefetch));
        let mut task = JoinSet::new();
        task.spawn(reader(sender));
        Self { queue, _reader: task }
    }

    /// Waits for the next delivery. Cancel-safe.
    ///
    /// # Errors
    ///
    /// The task has sent an error, or has ended.
    pub async fn receive(&mut self) -> Result<Delivery<R>, SubscribeError> {
        self.queue.recv().await.unwrap_or_else(|| {
            let reason =
                "the subscription's reader task has ended: restart the service, and look for a panic in its log".to_owned();
            Err(SubscribeError::Unavailable { reason })
        })
    }
}
