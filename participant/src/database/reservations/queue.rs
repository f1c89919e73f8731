//! Forms batches from the calls that wait, without a linger.
//!
//! One batch runs at a time, and the calls that arrive meanwhile form the next one. So a batch grows with the
//! load, and a single call does not wait. No task runs the batches: the call that gets the *turn* leads the
//! next one, so a participant that stops drops its batches with its calls.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::timeout;

use crate::database::yield_to_ready_tasks;

/// Maximum calls in a batch.
const MAX_CALLS: usize = 256;

/// Maximum bytes of the operations that join a batch's leader.
const MAX_BYTES: usize = 512 * 1024;

/// A batch that keeps a call waiting for this long loses the turn, because it may be blocked by a lock on a
/// row that the waiting calls do not need.
const STALL: Duration = Duration::from_millis(50);

/// The right to run a batch. Dropping it starts the next one.
pub(super) type Turn = OwnedMutexGuard<()>;

/// The calls with an item `T` that wait for a reply `R`.
pub(super) struct BatchQueue<T, R>(Mutex<State<T, R>>);

struct State<T, R> {
    waiting: VecDeque<Waiter<T, R>>,
    next_ticket: u64,
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// A call in a batch.
pub(super) struct Waiter<T, R> {
    pub(super) item: T,
    pub(super) reply: oneshot::Sender<R>,
    ticket: u64,
    bytes: usize,
}

/// The part that a call takes in its batch.
pub(super) enum Role<T, R> {
    /// It has to run this batch, which includes itself, and then receives its own reply.
    Leader(Vec<Waiter<T, R>>, Turn, oneshot::Receiver<R>),
    /// Another call has run the batch. None if that call has not replied.
    Follower(Option<R>),
}

impl<T, R> Default for BatchQueue<T, R> {
    fn default() -> Self {
        Self(Mutex::new(State {
            waiting: VecDeque::new(),
            next_ticket: 0,
            turn: Arc::default(),
        }))
    }
}

impl<T, R> BatchQueue<T, R> {
    /// Queues an item of this size, and waits for its reply or for the turn.
    pub(super) async fn join(&self, item: T, bytes: usize) -> Role<T, R> {
        let (reply, mut replied) = oneshot::channel();
        let (ticket, turn) = {
            let mut state = self.state();
            let ticket = state.next_ticket;
            state.next_ticket += 1;
            state.waiting.push_back(Waiter {
                item,
                reply,
                ticket,
                bytes,
            });
            (ticket, Arc::clone(&state.turn))
        };
        // Both are cancel-safe.
        let turn = tokio::select! {
            biased;
            reply = &mut replied => return Role::Follower(reply.ok()),
            turn = timeout(STALL, turn.lock_owned()) => turn.ok(),
        };
        yield_to_ready_tasks().await;
        match self.take(ticket, turn) {
            Some((batch, turn)) => Role::Leader(batch, turn, replied),
            None => Role::Follower(replied.await.ok()),
        }
    }

    /// Dequeues the leader and the oldest other calls, in the order of their arrival. Without a `turn` it
    /// replaces that of the stalled batch. None if the leader is in another batch already.
    fn take(&self, leader: u64, turn: Option<Turn>) -> Option<(Vec<Waiter<T, R>>, Turn)> {
        let mut state = self.state();
        state.waiting.retain(|waiter| !waiter.reply.is_closed());
        let place = state.waiting.iter().position(|waiter| waiter.ticket == leader)?;
        let turn = turn.or_else(|| {
            state.turn = Arc::default();
            Arc::clone(&state.turn).try_lock_owned().ok()
        })?;
        let leader = state.waiting.remove(place)?;
        let mut bytes = 0;
        let others = state.waiting.iter().take(MAX_CALLS - 1).take_while(|waiter| {
            bytes += waiter.bytes;
            bytes <= MAX_BYTES
        });
        let count = others.count();
        let mut batch: Vec<_> = state.waiting.drain(..count).collect();
        batch.insert(place.min(count), leader);
        Some((batch, turn))
    }

    fn state(&self) -> MutexGuard<'_, State<T, R>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Runs calls that arrive at these milliseconds. Returns the start and the size of each batch.
    async fn batches(arrivals: &[u64], bytes: usize, batch_ms: u64) -> Vec<(u128, usize)> {
        let (queue, begun, found) = (BatchQueue::default(), Instant::now(), Mutex::new(Vec::new()));
        let call = async |ms: &u64| {
            sleep(Duration::from_millis(*ms)).await;
            if let Role::Leader(batch, _turn, _) = queue.join((), bytes).await {
                let started = (begun.elapsed().as_millis(), batch.len());
                found.lock().push(started);
                sleep(Duration::from_millis(batch_ms)).await;
                batch.into_iter().for_each(|waiter| _ = waiter.reply.send(()));
            }
        };
        join_all(arrivals.iter().map(call)).await;
        found.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_arrive_during_a_batch_form_the_next_one() {
        assert_eq!(
            batches(&[0, 2, 4, 6, 12], 0, 10).await,
            [(0, 1), (10, 3), (20, 1)]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_batch_loses_the_turn() {
        assert_eq!(batches(&[0, 2, 4], 0, 1000).await, [(0, 1), (52, 2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_is_bounded_in_calls_and_bytes() {
        let arrivals: Vec<u64> = [0].into_iter().chain([2; 300]).collect();
        assert_eq!(batches(&arrivals, 0, 10).await, [(0, 1), (10, 256), (20, 44)]);
        let large = batches(&arrivals[..5], MAX_BYTES / 2, 10).await;
        assert_eq!(large, [(0, 1), (10, 3), (20, 1)]);
    }
}
