//! Deadline propagation from a branch to the connection queue of a database adapter.
//!
//! Under overload a queue grows until its waiters time out. If they could wait past their transactions'
//! deadlines, every connection would serve an aborted transaction, and no transaction would commit. The
//! deadline is task-local, so that it passes through a service's wrappers of the resource manager, unless
//! they spawn a task.

use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static BRANCH_DEADLINE: Option<Instant>;
}

/// Makes the deadline of a branch known to [`queue_deadline`] during a call. Does not cancel the call.
pub(crate) fn with_branch_deadline<F: Future>(
    deadline: Option<Instant>,
    call: F,
) -> impl Future<Output = F::Output> {
    BRANCH_DEADLINE.scope(deadline, call)
}

/// The deadline of an operation's wait for a connection. The wait gets half of the operation's timeout, or
/// half of its branch's remaining time if that is less. Without the other half, each operation under overload
/// would time out just after it got its connection.
pub fn queue_deadline(deadline: Instant, operation_timeout: Duration) -> Instant {
    let begun = deadline - operation_timeout;
    let branch_deadline = BRANCH_DEADLINE.try_get().ok().flatten().unwrap_or(deadline);
    begun + deadline.min(branch_deadline).saturating_duration_since(begun) / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_queue_gets_half_of_the_time_until_the_earlier_deadline() {
        let now = Instant::now();
        let at = |second| now + Duration::from_secs(second);
        let from_10_to_20 = async || queue_deadline(at(20), Duration::from_secs(10));
        assert_eq!(from_10_to_20().await, at(15));
        for (branch_deadline, expected) in [(60, 15), (12, 11), (4, 10)] {
            let found = with_branch_deadline(Some(at(branch_deadline)), from_10_to_20());
            assert_eq!(found.await, at(expected), "{branch_deadline}");
        }
    }
}
