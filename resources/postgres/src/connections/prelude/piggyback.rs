//! Piggybacking: an autocommit statement runs at the head of another task's prelude, and needs no round trip of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::BytesMut;
use tokio::sync::oneshot;
use unanimo_participant::database::yield_to_ready_tasks;

use super::{Prelude, UNNAMED};

/// The statements that wait for a prelude. A stream takes one only when it writes a prelude, so an operation that delays its first
/// statement delays no piggyback. Clones share the queue.
#[derive(Clone, Default)]
pub(crate) struct PiggybackQueue(Arc<Mutex<QueueState>>);

#[derive(Default)]
struct QueueState {
    waiting: BTreeMap<u64, Piggyback>,
    next_number: u64,
}

pub(super) struct Piggyback {
    pub(super) messages: BytesMut,
    pub(super) succeeded: oneshot::Sender<()>,
}

/// Drop guard: withdraws the statement of a cancelled call.
struct Offer<'a> {
    queue: &'a PiggybackQueue,
    number: u64,
}

impl PiggybackQueue {
    /// Offers a statement to the preludes of ready tasks. None if no stream takes it. Otherwise returns the receiver of its success, which
    /// the server reports with its reply to the request behind the prelude. If the receiver fails, the statement's outcome is unknown.
    ///
    /// The statement must commit by itself, as `COMMIT PREPARED` does. Any other would become part of the prelude's transaction.
    pub(crate) async fn offer(&self, sql: &str) -> Option<oneshot::Receiver<()>> {
        let mut statement = Prelude::default();
        statement.prepare(UNNAMED, sql).ok()?;
        statement.execute(UNNAMED, &[]).ok()?;
        let (messages, (succeeded, reply)) = (statement.messages, oneshot::channel());
        let offer = self.push(Piggyback { messages, succeeded });
        yield_to_ready_tasks().await;
        (!offer.withdraw()).then_some(reply)
    }

    /// Takes the oldest statement.
    pub(super) fn take(&self) -> Option<Piggyback> {
        self.state().waiting.pop_first().map(|(_, piggyback)| piggyback)
    }

    fn push(&self, piggyback: Piggyback) -> Offer<'_> {
        let mut state = self.state();
        let number = state.next_number;
        state.next_number += 1;
        state.waiting.insert(number, piggyback);
        Offer { queue: self, number }
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Offer<'_> {
    /// False if a stream has taken the statement.
    fn withdraw(&self) -> bool {
        self.queue.state().waiting.remove(&self.number).is_some()
    }
}

impl Drop for Offer<'_> {
    fn drop(&mut self) {
        self.withdraw();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_running_offer_can_be_taken() {
        let queue = PiggybackQueue::default();
        assert!(queue.offer("expired").await.is_none());
        assert!(queue.offer("cancelled").now_or_never().is_none());
        assert!(queue.take().is_none());

        let taking = async { queue.take().unwrap().succeeded.send(()) };
        let (first, second, _) = tokio::join!(biased; queue.offer("first"), queue.offer("second"), taking);
        assert_eq!(first.unwrap().await, Ok(()));
        assert!(second.is_none());
    }
}
