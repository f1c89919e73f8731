//! One round of the periodic sweep: aborts interrupted branches, and checks the promises.
//!
//! A failed abort stops neither the other aborts nor the check, and a slow one does not freeze the metrics.

use std::time::Duration;

use metrics::Counter;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::{ParticipantId, ResourceError, TransactionId};

/// Aborts the branches that are still interrupted, one at a time, so that decisions find a free connection.
///
/// # Errors
///
/// The first error of `abort`, after all branches were tried.
pub async fn abort_interrupted<F: Future<Output = Result<(), ResourceError>>>(
    branches: Vec<TransactionId>,
    is_interrupted: impl Fn(TransactionId) -> bool,
    abort: impl Fn(TransactionId) -> F,
) -> Result<(), ResourceError> {
    let mut aborted = Ok(());
    for transaction in branches {
        // The participant may have retried the operation during an earlier abort of this loop.
        if is_interrupted(transaction) {
            aborted = aborted.and(abort(transaction).await);
        }
    }
    aborted
}

/// Runs `aborts` and `check` concurrently, and logs their errors. Repeats `check` after each `interval` until
/// `aborts` has completed.
pub async fn sweep<F: Future<Output = Result<(), ResourceError>>>(
    participant: &ParticipantId,
    interval: Duration,
    aborts: impl Future<Output = Result<(), ResourceError>>,
    check: impl Fn() -> F,
    failed_checks: &Counter,
) {
    let aborted = Notify::new();
    let aborting = async {
        if let Err(error) = aborts.await {
            tracing::warn!(%participant, %error, "cannot abort an interrupted branch; retrying");
        }
        aborted.notify_one();
    };
    let checking = async {
        loop {
            if let Err(error) = check().await {
                failed_checks.increment(1);
                tracing::warn!(%participant, %error, "cannot check the promises; retrying");
            }
            if timeout(interval, aborted.notified()).await.is_ok() {
                return;
            }
        }
    };
    tokio::join!(aborting, checking);
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::future::ready;

    use tokio::time::sleep;
    use unanimo_core::Timestamp;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn checks_continue_during_a_slow_abort() {
        for (seconds, expected) in [(0, 1), (35, 4)] {
            let checks = Cell::new(0);
            let check = || {
                checks.set(checks.get() + 1);
                ready(Ok(()))
            };
            let aborts = async {
                sleep(Duration::from_secs(seconds)).await;
                Err(ResourceError::unavailable("timed out"))
            };
            sweep(
                &"stock".parse().unwrap(),
                Duration::from_secs(10),
                aborts,
                check,
                &Counter::noop(),
            )
            .await;
            assert_eq!(checks.get(), expected);
        }
    }

    #[tokio::test]
    async fn a_sweep_skips_a_retried_branch_and_continues_after_a_failed_abort() {
        let branches @ [stuck, retried, last] =
            [1, 2, 3].map(|number| TransactionId::new(Timestamp::from_unix_ms(1), number));
        let tried = RefCell::new(Vec::new());
        let is_interrupted = |one| one != retried || tried.borrow().is_empty();
        let abort = |one| {
            tried.borrow_mut().push(one);
            ready(match one == stuck {
                true => Err(ResourceError::unavailable("timed out")),
                false => Ok(()),
            })
        };
        abort_interrupted(branches.to_vec(), is_interrupted, abort)
            .await
            .unwrap_err();
        assert_eq!(tried.into_inner(), [stuck, last]);
    }
}
