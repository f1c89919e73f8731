//! Retries failed calls of the resource manager. A decision is retried until it is applied, or an operator has settled the branch.

use std::any::Any;
use std::error::Error;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use unanimo_core::{BUSY, Operation, Resolution, TransactionId, error_chain};

use super::any_resource_manager::AnyResourceManager;
use super::ended::EndedTransactions;
use super::failure_log::FailureLog;
use super::missing_holds::MissingHolds;
use super::shared_calls::{LOCKED, SharedCalls};
use super::stuck::{Release, StuckBranches, StuckCall};
use crate::backoff::Jitter;
use crate::blocking::run_blocking;
use crate::lifecycle::Lifecycle;
use crate::resource_error::{LostPromise, OtherHolder};
use crate::statistics::Counters;
use crate::storage::Store;
use crate::{DiskExecutor, Durable, Preparation, ResourceError, StopReason};
use unanimo_core::participant::Backoff;

/// Initial backoff: short, because a lock may be released any moment.
pub(super) const INITIAL_BACKOFF: Duration = Duration::from_millis(10);

/// Maximum length of the reason of a No, which is stored in the journal and the branch table, and sent to the
/// initiator.
const REASON_BYTES: usize = 1024;

/// Calls the resource manager, and handles its errors and panics. Callers drop a running call when the
/// participant has stopped.
pub(crate) struct ResourceCalls {
    pub(crate) manager: Arc<dyn AnyResourceManager>,
    /// The journal in the database, for a participant without a data folder.
    pub(crate) shared: Option<Arc<SharedCalls>>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) failures: FailureLog,
    /// Rate-limited separately, so that an outage hides no panic.
    pub(crate) panics: FailureLog,
    pub(crate) jitter: Arc<Jitter>,
    pub(crate) store: Arc<Store>,
    pub(crate) stuck: Arc<StuckBranches>,
    pub(crate) writing: DiskExecutor,
    pub(crate) redo_bytes: usize,
    pub(crate) retry_pause_max: Duration,
    /// Whether to warn that the resource manager does not implement [`prepared`](crate::ResourceManager::prepared). Reset by the first
    /// warning.
    pub(crate) lacks_prepared: AtomicBool,
    /// Transactions that the resource manager may forget.
    pub(crate) ended: EndedTransactions,
    /// Holds that this start has yet to restore. Locked while `restore` runs, so that `settle` waits for it.
    pub(crate) missing_holds: tokio::sync::Mutex<MissingHolds>,
}

/// The error of a resource manager.
pub(super) type BoxError = Box<dyn Error + Send + Sync>;

/// A failed call.
pub(super) enum CallFailure {
    /// Temporary: the call is retried.
    Unavailable(String),
    /// The call panicked. It is retried.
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

/// Why the retries of an unapplied decision end.
enum Interruption {
    /// The participant stops.
    Stopping,
    /// An operator has applied the decision.
    Settled,
}

impl ResourceCalls {
    /// Calls `prepare`. None if the participant stops; the result is unknown then.
    pub(crate) async fn prepare(
        &self,
        transaction: TransactionId,
        operation: &Operation,
    ) -> Option<Resolution> {
        Some(match self.try_prepare(transaction, operation).await? {
            Ok(resolution) => resolution,
            Err(reason) => Resolution::No {
                reason: truncated(reason),
            },
        })
    }

    /// As [`prepare`](Self::prepare), but returns an error if another process of the participant may have promised the branch: because
    /// that process works on it, or because the resource manager is unavailable.
    pub(super) async fn try_prepare(
        &self,
        transaction: TransactionId,
        operation: &Operation,
    ) -> Option<Result<Resolution, String>> {
        // Inside an async block, so that a panic before the first await is caught as well.
        let call = async {
            match self.manager.prepare(transaction, operation.to_shared()).await {
                Err(ResourceError::Failed { source }) if source.is::<OtherHolder>() => Ok(Err(OtherHolder)),
                prepared => prepared.map(Ok),
            }
        };
        let prepared = match self.attempt(transaction, "prepare", call).await {
            Ok(Err(elsewhere)) => return Some(Err(elsewhere.to_string())),
            Ok(Ok(prepared)) => Ok(prepared),
            Err(failure) => Err(failure),
        };
        let reason = match prepared {
            Ok(Preparation::Yes { redo }) if redo.len() > self.redo_bytes => {
                let reason = self.oversized_redo(&redo);
                // Boxed, like every rare path, to keep the future of each call small.
                Box::pin(self.abort_unprepared(transaction, Some(redo))).await?;
                reason
            }
            Ok(Preparation::Yes { redo }) => return Some(Ok(Resolution::Yes { redo })),
            Ok(Preparation::ReadOnly) => return Some(Ok(Resolution::ReadOnly)),
            Ok(Preparation::No { reason }) => reason,
            Err(failure) => {
                let is_unavailable = matches!(failure, CallFailure::Unavailable(_));
                let reason = self.reason_if_survivable(failure)?;
                // The branch's holds are unknown after the failure.
                Box::pin(self.abort_unprepared(transaction, None)).await?;
                if is_unavailable {
                    return Some(Err(reason));
                }
                reason
            }
        };
        Some(Ok(Resolution::No {
            reason: truncated(reason),
        }))
    }

    /// Calls `extend`. After a No the caller aborts the whole branch. None if the participant stops; the result is unknown
    /// then.
    pub(crate) async fn extend(
        &self,
        transaction: TransactionId,
        redo: &Bytes,
        operation: &Operation,
    ) -> Option<Resolution> {
        if redo == LOCKED {
            return Box::pin(self.join_after_reads(transaction, operation)).await;
        }
        let (redo, operation) = (redo.clone(), operation.to_shared());
        let call = async {
            match self.manager.extend(transaction, redo, operation).await {
                Err(ResourceError::Failed { source }) if source.is::<OtherHolder>() => Ok(Preparation::No {
                    reason: source.to_string(),
                }),
                extended => extended,
            }
        };
        let reason = match self.attempt(transaction, "extend", call).await {
            Ok(Preparation::Yes { redo }) if redo.len() > self.redo_bytes => self.oversized_redo(&redo),
            Ok(Preparation::Yes { redo }) => return Some(Resolution::Yes { redo }),
            Ok(Preparation::ReadOnly) => return Some(Resolution::ReadOnly),
            Ok(Preparation::No { reason }) => reason,
            Err(failure) => self.reason_if_survivable(failure)?,
        };
        Some(Resolution::No {
            reason: truncated(reason),
        })
    }

    /// Calls `vote` for a branch that has holds. None if the participant stops; the result is unknown then.
    pub(crate) async fn vote(&self, transaction: TransactionId, held: Bytes) -> Option<Resolution> {
        let redo = held.clone();
        let call = async { self.manager.vote(transaction, redo).await };
        let (reason, redo) = match self.attempt(transaction, "vote", call).await {
            Ok(Preparation::Yes { redo }) if redo.len() > self.redo_bytes => {
                (self.oversized_redo(&redo), redo)
            }
            Ok(Preparation::Yes { redo }) => {
                if redo.is_empty() && self.lacks_prepared.swap(false, Ordering::Relaxed) {
                    tracing::warn!(%transaction, "the resource manager votes Yes with an empty redo, but does not implement \
                        `ResourceManager::prepared`: transactions that a crash leaves prepared there would keep their locks for \
                        ever. Implement it");
                }
                return Some(Resolution::Yes { redo });
            }
            Ok(Preparation::ReadOnly) => return Some(Resolution::ReadOnly),
            Ok(Preparation::No { reason }) => (reason, held),
            // The branch's holds are unknown after the failure, so `abort` has to release any that exist.
            Err(failure) => (self.reason_if_survivable(failure)?, held),
        };
        Some(Resolution::NoWithHolds {
            reason: truncated(reason),
            redo,
        })
    }

    fn oversized_redo(&self, redo: &Bytes) -> String {
        format!(
            "the resource manager's redo has {} bytes, the limit of this participant is {}",
            redo.len(),
            self.redo_bytes
        )
    }

    /// Calls `commit` until it succeeds. None if the participant stops, or if an operator has applied it.
    pub(crate) async fn commit(&self, transaction: TransactionId, redo: &Bytes) -> Option<Durable> {
        let call = || self.manager.commit(transaction, redo.clone());
        let committed = self.carry_out(transaction, StuckCall::Commit, Some(redo), call);
        let durable = committed.await.ok()?;
        // The acknowledgement carries a position of the shared journal, which only a later `sync` returns.
        Some(if self.shared.is_some() {
            Durable::AfterSync
        } else {
            durable
        })
    }

    /// Calls `sync` until it succeeds. None if the participant stops.
    pub(crate) async fn sync(&self) -> Option<()> {
        if let Some(shared) = &self.shared {
            return self.sync_shared(shared).await;
        }
        self.retry_until_done("sync", || self.manager.sync()).await
    }

    /// Calls `abort` until it succeeds. None if the participant stops, or if an operator has applied it.
    pub(crate) async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Option<()> {
        self.try_abort(transaction, redo).await.ok()
    }

    /// Aborts a branch that is not prepared. None if the participant stops.
    async fn abort_unprepared(&self, transaction: TransactionId, redo: Option<Bytes>) -> Option<()> {
        match self.try_abort(transaction, redo).await {
            Ok(()) | Err(Interruption::Settled) => Some(()),
            Err(Interruption::Stopping) => None,
        }
    }

    async fn try_abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), Interruption> {
        let call = || self.manager.abort(transaction, redo.clone());
        self.carry_out(transaction, StuckCall::Abort, redo.as_ref(), call)
            .await
    }

    /// Calls `forget` until it succeeds. None if the participant stops.
    pub(crate) async fn forget(&self, transactions: &[TransactionId]) -> Option<()> {
        self.retry_until_done("forget", || self.manager.forget(transactions))
            .await
    }

    /// The transactions that the resource manager has prepared, if it lists them. None if the participant stops.
    pub(crate) async fn prepared(&self) -> Option<Option<Vec<TransactionId>>> {
        self.retry_until_done("list", || self.manager.prepared()).await
    }

    /// Retries a call that concerns all transactions until it succeeds or the participant stops.
    pub(crate) async fn retry_until_done<'a, T>(
        &'a self,
        what: &'static str,
        call: impl Fn() -> BoxFuture<'a, Result<T, ResourceError>>,
    ) -> Option<T> {
        let mut backoff = Backoff::new(INITIAL_BACKOFF, self.retry_pause_max);
        loop {
            match self.attempt("all", what, async { call().await }).await {
                Ok(done) => return Some(done),
                Err(failure) => _ = self.reason_if_survivable(failure)?,
            }
            self.wait(self.jitter.of(backoff.next_pause())).await?;
        }
    }

    /// Applies a decision. After a failure it retries or waits for an operator, and never gives up.
    async fn carry_out<'a, T>(
        &'a self,
        transaction: TransactionId,
        what: StuckCall,
        redo: Option<&Bytes>,
        call: impl Fn() -> BoxFuture<'a, Result<T, ResourceError>>,
    ) -> Result<T, Interruption> {
        if !self.stuck.is_empty() {
            Box::pin(self.unblock(transaction, what, redo)).await?;
        }
        let mut backoff = Backoff::new(INITIAL_BACKOFF, self.retry_pause_max);
        loop {
            let failure = match self
                .attempt(transaction, what.name(), async { call().await })
                .await
            {
                Ok(done) => {
                    if !self.stuck.is_empty() {
                        self.stuck.carried_out(transaction);
                    }
                    return Ok(done);
                }
                Err(failure) => failure,
            };
            let pause = self.jitter.of(backoff.next_pause());
            Box::pin(self.wait_for_retry(transaction, what, redo, failure, pause)).await?;
        }
    }

    /// Unblocks a stuck branch: waits for an operator, or restores missing holds.
    async fn unblock(
        &self,
        transaction: TransactionId,
        what: StuckCall,
        redo: Option<&Bytes>,
    ) -> Result<(), Interruption> {
        if let Some(error) = self.stuck.failed_before(transaction) {
            self.wait_for_operator(transaction, what, error.to_owned())
                .await?;
        }
        while redo.is_some() && self.stuck.is_unrestored(transaction) {
            if !self.restore_for(transaction, what).await {
                self.wait_for_release(transaction).await?;
            }
        }
        Ok(())
    }

    /// Waits until a failed call for a branch can be retried.
    async fn wait_for_retry(
        &self,
        transaction: TransactionId,
        what: StuckCall,
        redo: Option<&Bytes>,
        failure: CallFailure,
        pause: Duration,
    ) -> Result<(), Interruption> {
        match failure {
            CallFailure::Unavailable(error) | CallFailure::Panicked(error) => {
                self.stuck.failed_attempt(transaction, what, error);
                self.wait(pause).await.ok_or(Interruption::Stopping)
            }
            CallFailure::PromiseLost(error) => self.wait_for_operator(transaction, what, error).await,
            CallFailure::Failed(failure) => {
                let error = error_chain(&*failure);
                if self.has_lost_promise(transaction, redo).await {
                    return self.wait_for_operator(transaction, what, error).await;
                }
                // Before the registration every branch is from an earlier generation.
                if self.stuck.is_recovered(transaction) || !self.lifecycle.is_registered() {
                    tracing::error!(%transaction, call = %what, %error,
                        "resource manager failed on a branch of an earlier start; the next start sets the branch aside and serves the others");
                    self.record_failures(vec![(transaction, error)]).await;
                }
                self.fail_stop(failure).ok_or(Interruption::Stopping)
            }
        }
    }

    /// Whether the resource manager persists prepared transactions itself, and has lost this one. If so, its storage is not at fault.
    async fn has_lost_promise(&self, transaction: TransactionId, redo: Option<&Bytes>) -> bool {
        if !redo.is_some_and(Bytes::is_empty) {
            return false;
        }
        let listing = async { self.manager.prepared().await };
        let listed = self.attempt(transaction, "list", listing).await;
        matches!(listed, Ok(Some(listed)) if !listed.contains(&transaction))
    }

    /// Records failures of branches from earlier generations, so that each branch stops the participant once, and not at every start.
    pub(super) async fn record_failures(&self, failures: Vec<(TransactionId, String)>) {
        let store = Arc::clone(&self.store);
        let noted = run_blocking(self.writing, move || {
            let failures = failures.into_iter();
            store.record_failures(failures.map(|(transaction, error)| (transaction, truncated(error))))
        });
        if let Err(error) = noted.await {
            tracing::warn!(%error, "cannot record a failure; the next start may stop for the same reason");
        }
    }

    /// Sets the branch aside until an operator releases it.
    async fn wait_for_operator(
        &self,
        transaction: TransactionId,
        what: StuckCall,
        error: String,
    ) -> Result<(), Interruption> {
        self.stuck.set_aside(transaction, what, error);
        self.wait_for_release(transaction).await
    }

    /// Waits until a branch that was set aside is released.
    async fn wait_for_release(&self, transaction: TransactionId) -> Result<(), Interruption> {
        // Both are cancel-safe.
        let released = tokio::select! {
            () = self.lifecycle.stopping() => return Err(Interruption::Stopping),
            released = self.stuck.released(transaction) => released,
        };
        match released {
            Release::Retry => Ok(()),
            Release::Settled => Err(Interruption::Settled),
        }
    }

    /// Makes one attempt to apply a decision, at shutdown. Returns whether the decision is durably applied; none if the
    /// resource manager has failed and must not be called again (R10).
    pub(crate) async fn try_once(
        &self,
        transaction: TransactionId,
        what: StuckCall,
        redo: Bytes,
    ) -> Option<bool> {
        let call = async {
            if self.stuck.is_unrestored(transaction) {
                self.manager.restore(transaction, redo.clone()).await?;
                self.stuck.restored(transaction);
            }
            match what {
                StuckCall::Abort => self.manager.abort(transaction, Some(redo)).await,
                StuckCall::Commit | StuckCall::Restore => {
                    match (self.manager.commit(transaction, redo).await?, &self.shared) {
                        (_, Some(shared)) => {
                            shared.journal.sync().await.map(|witness| shared.synced(witness))
                        }
                        (Durable::Already, None) => Ok(()),
                        (Durable::AfterSync, None) => self.manager.sync().await,
                    }
                }
            }
        };
        match self.attempt(transaction, what.name(), call).await {
            Ok(()) => Some(true),
            Err(CallFailure::Failed(_)) => None,
            Err(CallFailure::Unavailable(_) | CallFailure::Panicked(_) | CallFailure::PromiseLost(_)) => {
                Some(false)
            }
        }
    }

    /// Sleeps. None if the participant stops.
    pub(crate) async fn wait(&self, pause: Duration) -> Option<()> {
        // Both are cancel-safe.
        tokio::select! {
            () = self.lifecycle.stopping() => None,
            () = tokio::time::sleep(pause) => Some(()),
        }
    }

    /// The reason for a No, if the participant can continue after the failure.
    pub(super) fn reason_if_survivable(&self, failure: CallFailure) -> Option<String> {
        match failure {
            // The same operation may succeed later.
            CallFailure::Unavailable(error) => Some(format!("{BUSY} {error}")),
            CallFailure::Panicked(error) | CallFailure::PromiseLost(error) => Some(error),
            CallFailure::Failed(failure) => self.fail_stop(failure),
        }
    }

    /// Stops the participant, because the state of the resource manager's disk is unknown (R10).
    pub(super) fn fail_stop<T>(&self, failure: BoxError) -> Option<T> {
        let source = failure.into();
        self.lifecycle.stop(StopReason::ResourceManagerFailed { source });
        None
    }

    /// Makes one call. A panic of the resource manager counts as an error of this call, and does not affect other transactions.
    pub(super) async fn attempt<T>(
        &self,
        transaction: impl std::fmt::Display,
        what: &'static str,
        call: impl Future<Output = Result<T, ResourceError>>,
    ) -> Result<T, CallFailure> {
        let failure = match AssertUnwindSafe(call).catch_unwind().await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(error @ ResourceError::Unavailable { .. })) => CallFailure::Unavailable(error.to_string()),
            Ok(Err(ResourceError::Failed { source })) if source.is::<LostPromise>() => {
                return Err(CallFailure::PromiseLost(error_chain(&*source)));
            }
            Ok(Err(ResourceError::Failed { source })) => return Err(CallFailure::Failed(source)),
            Err(panic) => {
                let said = panic_text(panic.as_ref());
                CallFailure::Panicked(format!("the resource manager panicked: {said}"))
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

fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("without a message")
}

pub(super) fn truncated(mut reason: String) -> String {
    if reason.len() > REASON_BYTES {
        let boundary = (0..=REASON_BYTES).rev().find(|at| reason.is_char_boundary(*at));
        reason.truncate(boundary.unwrap_or(0));
        reason.push('…');
    }
    reason
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        assert_eq!(truncated("insufficient funds".to_owned()), "insufficient funds");
        let cut = truncated(format!("x{}", "ä".repeat(1000)));
        assert_eq!(cut.len(), 1 + 511 * 2 + "…".len());
        assert!(cut.ends_with("ä…"));
    }
}
