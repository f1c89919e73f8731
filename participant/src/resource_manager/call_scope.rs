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
/// of its timeout, or of its branch's remaining time if that is less. An interactive one gets a twelfth,
/// because the leader has not admitted it: this queue is where it hears of an overload.
pub fn queue_deadline(deadline: Instant, operation_timeout: Duration) -> Instant {
    let begun = deadline - operation_timeout;
    let scope = SCOPE.try_with(|scope| (scope.deadline, scope.is_interactive));
    let (branch_deadline, is_interactive) = scope.unwrap_or_default();
    let time = deadline
        .min(branch_deadline.unwrap_or(deadline))
        .saturating_duration_since(begun);
    begun + time / if is_interactive { 12 } else { 2 }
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
    use unanimo_core::Timestamp;

    use super::*;

    #[tokio::test]
    async fn the_queue_gets_a_share_of_the_time_until_the_earlier_deadline() {
        let now = Instant::now();
        let at = |second| now + Duration::from_secs(second);
        let from_10_to_34 = async || queue_deadline(at(34), Duration::from_secs(24));
        assert_eq!(from_10_to_34().await, at(22));
        for (deadline, is_interactive, expected) in
            [(60, false, 22), (12, false, 11), (4, false, 10), (60, true, 12)]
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
}
