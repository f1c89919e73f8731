//! Failure handling for all calls of the resource manager: errors, panics, retries with backoff, and
//! fail-stop (R10).

use std::error::Error;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use unanimo_core::participant::Backoff;
use unanimo_core::{Reason, TransactionId, error_chain};
use unanimo_trace::LogLimiter;

use crate::backoff::{Jitter, up_to};
use crate::blocking::run_blocking;
use crate::lifecycle::Lifecycle;
use crate::resource_error::LostPromise;
use crate::statistics::Counters;
use crate::storage::Store;
use crate::{DiskExecutor, ResourceError, StopReason};

/// Initial backoff: short, because a lock may be released soon.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);

/// Maximum length of a No vote's reason, which is stored in the journal and the branch table, and sent to the
/// initiator.
const REASON_BYTES: usize = 1024;

/// Maximum length of a call's error, which is logged, kept for each stuck branch, and sent to operators.
const ERROR_BYTES: usize = 8 * 1024;

/// The error of a resource manager.
pub(crate) type BoxError = Box<dyn Error + Send + Sync>;

/// Why a call to the resource manager failed.
pub(crate) enum CallFailure {
    /// Temporary: a retry may succeed.
    Unavailable(String),
    /// The call panicked. A retry may succeed.
    Panicked(String),
    /// Permanent, for this transaction only.
    PromiseLost(String),
    /// The storage of the resource manager is broken.
    Failed(BoxError),
}

impl CallFailure {
    pub(super) fn into_error(self) -> BoxError {
        match self {
            Self::Unavailable(error) | Self::Panicked(error) | Self::PromiseLost(error) => error.into(),
            Self::Failed(failure) => failure,
        }
    }
}

/// Runs calls of the resource manager and of its shared journal.
pub(crate) struct CallSupervisor {
    lifecycle: Arc<Lifecycle>,
    counters: Arc<Counters>,
    failures: LogLimiter,
    /// Panics have their own rate limit, so that the warnings of an outage cannot suppress their log lines.
    panics: LogLimiter,
    jitter: Arc<Jitter>,
    max_backoff: Duration,
    /// Keeps failures for the next start. None without a data folder, where a start recovers no branches.
    store: Option<(Arc<Store>, DiskExecutor)>,
}

impl CallSupervisor {
    pub(crate) fn new(
        lifecycle: &Arc<Lifecycle>,
        counters: &Arc<Counters>,
        jitter: &Arc<Jitter>,
        max_backoff: Duration,
        store: Option<(Arc<Store>, DiskExecutor)>,
    ) -> Self {
        Self {
            lifecycle: Arc::clone(lifecycle),
            counters: Arc::clone(counters),
            failures: LogLimiter::default(),
            panics: LogLimiter::default(),
            jitter: Arc::clone(jitter),
            max_backoff,
            store,
        }
    }

    /// Retries a call until it succeeds or the participant stops. Its failures are logged without a
    /// transaction id.
    pub(crate) async fn retry_until_done<'a, T>(
        &'a self,
        what: &'static str,
        call: impl Fn() -> BoxFuture<'a, Result<T, ResourceError>>,
    ) -> Option<T> {
        self.retry_for("all", what, call).await
    }

    /// As [`retry_until_done`](Self::retry_until_done), for a call about one transaction.
    pub(crate) async fn retry_for<'a, T>(
        &'a self,
        transaction: impl std::fmt::Display + Copy,
        what: &'static str,
        call: impl Fn() -> BoxFuture<'a, Result<T, ResourceError>>,
    ) -> Option<T> {
        let mut backoff = self.backoff();
        loop {
            match self.attempt(transaction, what, async { call().await }).await {
                Ok(done) => return Some(done),
                Err(failure) => _ = self.reason_if_survivable(failure)?,
            }
            self.back_off(&mut backoff).await?;
        }
    }

    /// Makes one call, and logs its failure. `Some(None)` if it has failed, None if the participant stops.
    pub(crate) async fn try_once<T>(
        &self,
        transaction: impl std::fmt::Display,
        what: &'static str,
        call: impl Future<Output = Result<T, ResourceError>>,
    ) -> Option<Option<T>> {
        match self.attempt(transaction, what, call).await {
            Ok(done) => Some(Some(done)),
            Err(failure) => self.reason_if_survivable(failure).map(|_| None),
        }
    }

    /// The backoff for the retries of one call.
    pub(super) fn backoff(&self) -> Backoff {
        up_to(INITIAL_BACKOFF, self.max_backoff)
    }

    /// The next delay of a backoff, with jitter.
    pub(super) fn next_delay(&self, backoff: &mut Backoff) -> Duration {
        self.jitter.of(backoff.next_delay())
    }

    /// Sleeps for the next delay of a backoff. None if the participant stops.
    pub(super) async fn back_off(&self, backoff: &mut Backoff) -> Option<()> {
        self.wait(self.next_delay(backoff)).await
    }

    /// Records failures of branches from earlier generations, so that each branch stops the participant once,
    /// and not at every start.
    pub(super) async fn record_failures(&self, failures: Vec<(TransactionId, String)>) {
        let Some((store, disk_executor)) = self.store.clone() else {
            return;
        };
        let noted = run_blocking(disk_executor, move || {
            let failures = failures.into_iter();
            store.record_failures(failures.map(|(transaction, error)| (transaction, truncate_reason(error))))
        });
        if let Err(error) = noted.await {
            tracing::warn!(%error, "cannot record a failure; the next start may stop for the same reason");
        }
    }

    /// Removes the record of a resolved failure, so that the branch's next failure counts as its first, and
    /// stops the start.
    pub(super) async fn remove_failure(&self, transaction: TransactionId) {
        let Some((store, disk_executor)) = self.store.clone() else {
            return;
        };
        if let Err(error) = run_blocking(disk_executor, move || store.remove_failure(transaction)).await {
            tracing::warn!(%transaction, %error, "cannot remove the record of an earlier failure");
        }
    }

    /// Sleeps. None if the participant stops.
    pub(crate) async fn wait(&self, delay: Duration) -> Option<()> {
        // Both are cancel-safe.
        tokio::select! {
            () = self.lifecycle.stopping() => None,
            () = tokio::time::sleep(delay) => Some(()),
        }
    }

    /// Converts a failure into the reason for a No. After a storage failure, stops the participant and
    /// returns None.
    pub(crate) fn reason_if_survivable(&self, failure: CallFailure) -> Option<Reason> {
        match failure {
            // The same operation may succeed later.
            CallFailure::Unavailable(error) => Some(Reason::busy(error)),
            CallFailure::Panicked(error) | CallFailure::PromiseLost(error) => Some(Reason::failed(error)),
            CallFailure::Failed(failure) => self.fail_stop(failure),
        }
    }

    /// Stops the participant, because the state of the resource manager's disk is unknown (R10).
    pub(crate) fn fail_stop<T>(&self, failure: BoxError) -> Option<T> {
        let source = failure.into();
        self.lifecycle.stop(StopReason::ResourceManagerFailed { source });
        None
    }

    /// Makes one call. A panic of the resource manager counts as an error of this call, and does not affect
    /// other transactions.
    pub(crate) async fn attempt<T>(
        &self,
        transaction: impl std::fmt::Display,
        what: &'static str,
        call: impl Future<Output = Result<T, ResourceError>>,
    ) -> Result<T, CallFailure> {
        let failure = match AssertUnwindSafe(call).catch_unwind().await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error @ ResourceError::Unavailable { .. })) => {
                CallFailure::Unavailable(error_text(&error))
            }
            Ok(Err(ResourceError::Failed { source })) if source.is::<LostPromise>() => {
                return Err(CallFailure::PromiseLost(error_text(&*source)));
            }
            Ok(Err(ResourceError::Failed { source })) => return Err(CallFailure::Failed(source)),
            Err(panic) => {
                let message = truncate(unanimo_core::panic_text(panic.as_ref()).to_owned(), ERROR_BYTES);
                CallFailure::Panicked(format!("the resource manager panicked: {message}"))
            }
        };
        self.counters.resource_manager_errors.increment();
        let logged = match &failure {
            CallFailure::Unavailable(error) => Some((error, &self.failures)),
            CallFailure::Panicked(error) => Some((error, &self.panics)),
            CallFailure::PromiseLost(_) | CallFailure::Failed(_) => None,
        };
        if let Some((error, log)) = logged
            && let Some(omitted) = log.admit()
        {
            tracing::warn!(%transaction, call = what, %error, omitted, "resource manager call failed");
        }
        Err(failure)
    }
}

/// An error of the resource manager with its causes, within [`ERROR_BYTES`].
pub(super) fn error_text(error: &(dyn Error + 'static)) -> String {
    truncate(error_chain(error), ERROR_BYTES)
}

pub(crate) fn truncate_reason(reason: String) -> String {
    truncate(reason, REASON_BYTES)
}

/// Copies the start of a long text, so that its allocation is freed.
fn truncate(text: String, max_bytes: usize) -> String {
    if text.len() <= max_bytes {
        return text;
    }
    let start = (0..=max_bytes).rev().find_map(|end| text.get(..end));
    format!("{}…", start.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_is_truncated_at_a_char_boundary() {
        assert_eq!(
            truncate_reason("insufficient funds".to_owned()),
            "insufficient funds"
        );
        let cut = truncate_reason(format!("x{}", "ä".repeat(1000)));
        assert_eq!(cut.len(), 1 + 511 * 2 + "…".len());
        assert!(cut.ends_with("ä…"));
        assert!(truncate_reason("x".repeat(1 << 20)).capacity() < 4 * REASON_BYTES);
    }
}
