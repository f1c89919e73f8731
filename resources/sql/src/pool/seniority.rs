//! The order in which interactive transactions get connections.
//!
//! An interactive transaction keeps its connection at one service while it waits for a connection at the
//! next. If each pool served its own order of arrival, two full pools could hold transactions that all wait
//! for the other pool. So every pool serves the oldest transaction first, and keeps its last connection for a
//! transaction that is older than all that hold one. The oldest of the transactions that wait for each other
//! can then go on, and frees a connection at each of its services.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use unanimo_values::TransactionId;

/// A smaller pool would lose too large a share of its connections to the reserve.
const MIN_SIZE_WITH_RESERVE: usize = 4;

/// A transaction, and a number that tells its requests apart.
type Rank = (TransactionId, u64);

pub(super) struct SeniorityQueue(Arc<Mutex<State>>);

struct State {
    size: usize,
    requests: u64,
    holders: BTreeSet<Rank>,
    waiters: BTreeMap<Rank, oneshot::Sender<()>>,
}

/// A transaction's place among the waiters or the holders, until it is dropped.
pub(super) struct Place {
    state: Arc<Mutex<State>>,
    rank: Rank,
}

impl SeniorityQueue {
    pub(super) fn new(size: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            size,
            requests: 0,
            holders: BTreeSet::new(),
            waiters: BTreeMap::new(),
        })))
    }

    /// Whether a new transaction would have to wait.
    pub(super) fn is_full(&self) -> bool {
        let state = lock(&self.0);
        state.holders.len() >= limit(state.size, false)
    }

    /// Waits until the transaction may take a connection. Cancel-safe.
    pub(super) async fn enter(&self, transaction: TransactionId) -> Place {
        let (sender, admitted) = oneshot::channel();
        let place = {
            let mut state = lock(&self.0);
            state.requests += 1;
            let rank = (transaction, state.requests);
            state.waiters.insert(rank, sender);
            state.admit();
            Place {
                state: Arc::clone(&self.0),
                rank,
            }
        };
        // Only `admit` and the place itself drop the sender.
        let _ = admitted.await;
        place
    }
}

impl State {
    fn admit(&mut self) {
        while let Some(oldest) = self.waiters.first_entry() {
            let is_senior = self.holders.first().is_none_or(|holder| oldest.key() < holder);
            if self.holders.len() >= limit(self.size, is_senior) {
                return;
            }
            let (rank, waiter) = oldest.remove_entry();
            self.holders.insert(rank);
            // A waiter that is gone gives the connection back through its place.
            let _ = waiter.send(());
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        state.waiters.remove(&self.rank);
        state.holders.remove(&self.rank);
        state.admit();
    }
}

/// The number of holders at which a transaction has to wait.
fn limit(size: usize, is_senior: bool) -> usize {
    size - usize::from(!is_senior && size >= MIN_SIZE_WITH_RESERVE)
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::task::{JoinSet, yield_now};
    use tokio::time::timeout;
    use unanimo_values::Timestamp;

    use super::*;

    fn id(age: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(age), 0)
    }

    #[tokio::test(start_paused = true)]
    async fn transactions_that_call_two_services_in_opposite_orders_all_finish() {
        let pools = Arc::new([4, 4].map(SeniorityQueue::new));
        let mut transactions = JoinSet::new();
        for number in 0..200 {
            let (pools, first) = (Arc::clone(&pools), usize::from(number % 2 == 0));
            transactions.spawn(async move {
                let _first = pools[first].enter(id(number)).await;
                yield_now().await;
                let _second = pools[1 - first].enter(id(number)).await;
                yield_now().await;
            });
        }
        let finished = timeout(Duration::from_secs(1), transactions.join_all()).await;
        assert!(finished.is_ok(), "the pools wait for each other");
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_connection_is_for_an_older_transaction_and_a_cancelled_wait_takes_none() {
        let queue = SeniorityQueue::new(4);
        let enter = async |age| timeout(Duration::from_secs(1), queue.enter(id(age))).await.ok();
        let mut holders = vec![enter(5).await, enter(6).await, enter(7).await];
        assert!(queue.is_full() && enter(8).await.is_none());
        holders.push(enter(4).await);
        assert!(holders.iter().all(Option::is_some));
        assert!(enter(3).await.is_none());
        holders.truncate(2);
        assert!(enter(9).await.is_some());
    }
}
