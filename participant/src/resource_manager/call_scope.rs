//! What a running operation knows about its branch: how long it may queue, and whether it is the victim of a
//! deadlock.
//!
//! The scope is task-local, so that it passes through a service's wrappers of the resource manager, unless
//! they spawn a task.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use unanimo_core::deadlock::REPORT_INTERVAL;
use unanimo_core::{Reason, TransactionId};

use super::lock_waits::LockWaits;

tokio::task_local! {
    static SCOPE: CallScope;
}

pub(crate) struct CallScope {
    pub(crate) transaction: TransactionId,
    pub(crate) deadline: Option<Instant>,
    pub(crate) is_interactive: bool,
    pub(crate) lock_waits: Arc<LockWaits>,
}

impl CallScope {
    /// Runs a call in this scope. The deadline does not cancel it.
    pub(crate) fn enter<F: Future>(self, call: F) -> impl Future<Output = F::Output> {
        SCOPE.scope(self, call)
    }

    /// The time until the deadline of the running call's branch. Zero if it has none.
    pub(super) fn remaining() -> Duration {
        let deadline = SCOPE.try_with(|scope| scope.deadline).ok().flatten();
        deadline.map_or_default(|deadline| deadline.saturating_duration_since(Instant::now()))
    }
}

/// The deadline of an operation's wait for a connection.
///
/// Under overload a queue grows until its waiters time out. If they could wait until their transactions'
/// deadlines, every connection would serve an aborted transaction. So a one-shot operation may wait for half
/// of its timeout, or of its branch's remaining time if that is less. An interactive one gets less, because
/// the leader has not admitted it: this queue is where it hears of an overload.
pub fn queue_deadline(deadline: Instant, operation_timeout: Duration) -> Instant {
    let begun = deadline - operation_timeout;
    let branch_deadline = SCOPE.try_with(|scope| scope.deadline).ok().flatten();
    let time = deadline
        .min(branch_deadline.unwrap_or(deadline))
        .saturating_duration_since(begun);
    begun + time.mul_f64(interactive_transaction().map_or(0.5, patience))
}

/// The share of its time for which an interactive transaction queues: a sixteenth, and a little more.
///
/// With equal patience, an overloaded service would serve the transaction that is just about to give up, and
/// that gives up at the next service a moment later. So the random bits of the id draw the extra time, from an
/// exponential distribution. All services then drop the same transactions, and the others have time to spare.
fn patience(transaction: TransactionId) -> f64 {
    let uniform = 1.0 - f64::from(transaction.as_u128() as u32) / 2_f64.powi(32);
    1.0 / 16.0 - uniform.ln() / 72.0
}

/// The transaction of the running operation, if it is interactive.
pub fn interactive_transaction() -> Option<TransactionId> {
    let transaction = SCOPE.try_with(|scope| scope.is_interactive.then_some(scope.transaction));
    transaction.ok().flatten()
}

/// Awaits something that may wait for the locks of other transactions, inside
/// [`prepare`](crate::ResourceManager::prepare) or [`extend`](crate::ResourceManager::extend). While that
/// takes long, the leader hears the [`lock_holders`](crate::ResourceManager::lock_holders), and looks for a
/// deadlock.
///
/// # Errors
///
/// This operation has to give up, and `wait` was dropped. Release what it has taken, and answer with the
/// reason as a No.
pub async fn unless_deadlocked<T>(wait: impl Future<Output = T>) -> Result<T, Reason> {
    let chosen = async {
        sleep(REPORT_INTERVAL).await;
        match SCOPE.try_with(|scope| (Arc::clone(&scope.lock_waits), scope.transaction)) {
            Ok((waits, transaction)) => waits.until_victim(transaction).await,
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        done = wait => Ok(done),
        reason = chosen => Err(reason),
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::Semaphore;
    use tokio::task::JoinSet;
    use tokio::time::timeout;
    use unanimo_core::Timestamp;

    use super::*;

    #[tokio::test]
    async fn the_queue_gets_a_share_of_the_time_until_the_earlier_deadline() {
        let now = Instant::now();
        let at = |second| now + Duration::from_secs(second);
        let from_10_to_34 = async || queue_deadline(at(34), Duration::from_secs(24));
        assert_eq!(from_10_to_34().await, at(22));
        for (deadline, is_interactive, expected) in
            [(60, false, 22), (12, false, 11), (4, false, 10), (26, true, 11)]
        {
            let scope = CallScope {
                transaction: TransactionId::new(Timestamp::default(), 0),
                deadline: Some(at(deadline)),
                is_interactive,
                lock_waits: Arc::default(),
            };
            assert_eq!(scope.enter(from_10_to_34()).await, at(expected), "{deadline}");
        }
    }

    /// Each of two services has 16 connections, and takes 80 transactions a second. 800 arrive.
    #[tokio::test(start_paused = true)]
    async fn two_overloaded_services_serve_the_same_interactive_transactions() {
        let pools = Arc::new([16, 16].map(Semaphore::new));
        let mut transactions = JoinSet::new();
        for number in 0..8_000_u64 {
            let (pools, random) = (
                Arc::clone(&pools),
                number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20,
            );
            let patience = patience(TransactionId::new(Timestamp::default(), random.into()));
            transactions.spawn(async move {
                sleep(Duration::from_micros(1_250 * number)).await;
                let call = async |service: usize| {
                    // The calls arrive, and free their connections, at slightly different times.
                    let delay = Duration::from_millis((random >> (8 * service)) % 8);
                    sleep(delay).await;
                    let patience = Duration::from_secs(10).mul_f64(patience);
                    let connection = timeout(patience, pools[service].acquire()).await.ok()?;
                    sleep(Duration::from_millis(180) + delay).await;
                    Some((connection, delay))
                };
                let finish = async |call: Option<(_, Duration)>| {
                    let Some((_connection, delay)) = call else {
                        return false;
                    };
                    sleep(2 * delay).await;
                    true
                };
                let calls = tokio::join!(call(0), call(1));
                tokio::join!(finish(calls.0), finish(calls.1)) == (true, true)
            });
        }
        let commits = transactions
            .join_all()
            .await
            .into_iter()
            .filter(|is_committed| *is_committed)
            .count();
        assert!(commits > 650, "{commits}");
    }
}
