//! Calls to the resource manager for a branch. A decision is retried until the resource manager applies it or
//! an operator settles the branch.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::timeout;
use unanimo_core::deadlock::MAX_HOLDERS;
use unanimo_core::{Cause, Operation, Reason, Resolution, TransactionId};

use super::any_resource_manager::AnyResourceManager;
use super::call_scope::CallScope;
use super::restore::PromiseRestorer;
use super::stuck::{Release, StuckBranches, StuckCall};
use super::supervisor::{CallFailure, CallSupervisor, error_text};
use crate::lifecycle::Lifecycle;
use crate::resource_error::{LostPromise, OtherHolder};
use crate::{Durable, LockHolder, ResourceError, Settlement};

/// The timeout is short, because an operator waits for the answer.
const LOCK_HOLDERS_TIMEOUT: Duration = Duration::from_secs(1);

const READ_ONLY_AFTER_RESULT: &str = "the resource manager gave a result, and then voted ReadOnly: a result needs a promise, so `vote` has \
                                      to answer Yes";

/// Makes the calls to the resource manager. Once the participant has stopped, the users of this type cancel
/// running calls by dropping them.
pub(crate) struct ResourceCalls {
    manager: Arc<dyn AnyResourceManager>,
    supervisor: Arc<CallSupervisor>,
    restorer: Arc<PromiseRestorer>,
    stuck: Arc<StuckBranches>,
    lifecycle: Arc<Lifecycle>,
    redo_bytes: usize,
    /// Whether to warn that the resource manager does not implement
    /// [`prepared`](crate::ResourceManager::prepared). Reset by the first warning.
    lacks_prepared: AtomicBool,
}

/// Why the participant stops retrying a decision that the resource manager has not applied.
enum Interruption {
    /// The participant is shutting down.
    Stopping,
    /// An operator has applied the decision.
    Settled,
}

/// The result of one call of `prepare`. With a shared journal, another process may have promised the branch
/// unless the result is `Conclusive`.
pub(crate) enum PrepareAttempt {
    Conclusive(Resolution),
    /// A No that may have come before the resource manager's check for such a promise, as in an exhausted
    /// pool or after a panic.
    UncheckedNo {
        reason: Reason,
    },
    /// Another process is working on the branch, or the resource manager is unavailable.
    Retryable {
        reason: Reason,
    },
}

impl ResourceCalls {
    pub(crate) fn new(
        manager: Arc<dyn AnyResourceManager>,
        supervisor: &Arc<CallSupervisor>,
        restorer: &Arc<PromiseRestorer>,
        stuck: &Arc<StuckBranches>,
        lifecycle: &Arc<Lifecycle>,
        redo_bytes: usize,
    ) -> Self {
        Self {
            manager,
            supervisor: Arc::clone(supervisor),
            restorer: Arc::clone(restorer),
            stuck: Arc::clone(stuck),
            lifecycle: Arc::clone(lifecycle),
            redo_bytes,
            lacks_prepared: AtomicBool::new(false),
        }
    }

    /// Calls `prepare`. None if the participant stops, which leaves the result unknown.
    pub(crate) async fn prepare(
        &self,
        transaction: TransactionId,
        operation: &Operation,
    ) -> Option<Resolution> {
        Some(match self.try_prepare(transaction, operation).await? {
            PrepareAttempt::Conclusive(resolution) => resolution,
            PrepareAttempt::UncheckedNo { reason } | PrepareAttempt::Retryable { reason } => {
                Resolution::No { reason }
            }
        })
    }

    /// As [`prepare`](Self::prepare), but retries while the resource manager is unavailable, until the
    /// branch's deadline, so that a restart of its database aborts nothing.
    pub(crate) async fn prepare_despite_outage(
        &self,
        transaction: TransactionId,
        operation: &Operation,
    ) -> Option<Resolution> {
        let mut backoff = self.supervisor.backoff();
        loop {
            let reason = match self.try_prepare(transaction, operation).await? {
                PrepareAttempt::Conclusive(resolution) => return Some(resolution),
                PrepareAttempt::UncheckedNo { reason } => return Some(Resolution::No { reason }),
                PrepareAttempt::Retryable { reason } => reason,
            };
            // Gives up before the deadline, so that the initiator hears the reason.
            let delay = self.supervisor.next_delay(&mut backoff);
            if CallScope::remaining() <= 2 * delay {
                return Some(Resolution::No { reason });
            }
            self.supervisor.wait(delay).await?;
        }
    }

    /// As [`prepare`](Self::prepare), and also returns whether a No is conclusive.
    pub(crate) async fn try_prepare(
        &self,
        transaction: TransactionId,
        operation: &Operation,
    ) -> Option<PrepareAttempt> {
        // Inside an async block, so that a panic before the first await is caught as well.
        let call = async {
            match self.manager.prepare(transaction, operation.to_shared()).await {
                Err(ResourceError::Failed { source }) if source.is::<OtherHolder>() => Ok(Err(OtherHolder)),
                prepared => prepared.map(Ok),
            }
        };
        let prepared = match self.supervisor.attempt(transaction, "prepare", call).await {
            Ok(Err(elsewhere)) => {
                return Some(PrepareAttempt::Retryable {
                    reason: Reason::busy(elsewhere),
                });
            }
            Ok(Ok(prepared)) => Ok(Resolution::from(prepared)),
            Err(failure) => Err(failure),
        };
        let resolution = match prepared {
            Ok(Resolution::Yes { redo, .. }) if redo.len() > self.redo_bytes => {
                let reason = self.oversized_redo(&redo);
                // Boxed, like every rare path, to keep the future of each call small.
                Box::pin(self.abort_unprepared(transaction, Some(redo))).await?;
                return Some(PrepareAttempt::UncheckedNo { reason });
            }
            Ok(Resolution::No { reason }) if reason.cause() == Cause::Busy => {
                return Some(PrepareAttempt::UncheckedNo { reason });
            }
            Ok(resolution) => resolution,
            Err(failure) => {
                let is_unavailable = matches!(failure, CallFailure::Unavailable(_));
                let reason = self.supervisor.reason_if_survivable(failure)?;
                // The branch's holds are unknown after the failure.
                Box::pin(self.abort_unprepared(transaction, None)).await?;
                return Some(match is_unavailable {
                    true => PrepareAttempt::Retryable { reason },
                    false => PrepareAttempt::UncheckedNo { reason },
                });
            }
        };
        Some(PrepareAttempt::Conclusive(resolution))
    }

    /// Calls `extend`. After a No the caller aborts the whole branch. None if the participant stops, which
    /// leaves the result unknown.
    pub(crate) async fn extend(
        &self,
        transaction: TransactionId,
        redo: &Bytes,
        operation: &Operation,
    ) -> Option<Resolution> {
        let (redo, operation) = (redo.clone(), operation.to_shared());
        let call = async {
            match self.manager.extend(transaction, redo, operation).await {
                Err(ResourceError::Failed { source }) if source.is::<OtherHolder>() => {
                    Ok(Reason::busy(source).into())
                }
                extended => extended,
            }
        };
        let extended = self.supervisor.attempt(transaction, "extend", call).await;
        Some(match extended.map(Resolution::from) {
            Ok(Resolution::Yes { redo, .. }) if redo.len() > self.redo_bytes => {
                // `abort` needs the new redo, because only the new redo names the holds of this operation.
                let reason = self.oversized_redo(&redo);
                Resolution::NoWithLocks { reason, redo }
            }
            Ok(resolution) => resolution,
            Err(failure) => Resolution::No {
                reason: self.supervisor.reason_if_survivable(failure)?,
            },
        })
    }

    /// Calls `vote` for a branch that has holds, and perhaps a result. None if the participant stops, which
    /// leaves the vote unknown.
    pub(crate) async fn vote(
        &self,
        transaction: TransactionId,
        work_redo: Bytes,
        work_result: Option<unanimo_core::Output>,
    ) -> Option<Resolution> {
        let redo = work_redo.clone();
        let call = async { self.manager.vote(transaction, redo).await };
        let (reason, redo) = match self
            .supervisor
            .attempt(transaction, "vote", call)
            .await
            .map(Resolution::from)
        {
            Ok(Resolution::Yes { redo, .. }) if redo.len() > self.redo_bytes => {
                (self.oversized_redo(&redo), redo)
            }
            Ok(Resolution::Yes { redo, result }) => {
                if redo.is_empty() && self.lacks_prepared.swap(false, Ordering::Relaxed) {
                    tracing::warn!(%transaction, "the resource manager votes Yes with an empty redo, but does not implement \
                        `ResourceManager::prepared`: transactions left prepared by a crash would keep their locks \
                        forever. Implement it");
                }
                return Some(Resolution::Yes {
                    redo,
                    result: result.or(work_result),
                });
            }
            // Only a promise records a result. The resource manager has released the branch, so it could not
            // commit one.
            Ok(Resolution::ReadOnly) if work_result.is_some() => {
                let reason = Reason::failed(READ_ONLY_AFTER_RESULT);
                return Some(Resolution::No { reason });
            }
            Ok(Resolution::No { reason }) => (reason, work_redo),
            Ok(resolution) => return Some(resolution),
            // The branch's holds are unknown after the failure, so `abort` has to release any that exist.
            Err(failure) => (self.supervisor.reason_if_survivable(failure)?, work_redo),
        };
        Some(Resolution::NoWithLocks { reason, redo })
    }

    fn oversized_redo(&self, redo: &Bytes) -> Reason {
        Reason::failed(format!(
            "the resource manager's redo has {} bytes, the limit of this participant is {}: return less, or raise redo_bytes",
            redo.len(),
            self.redo_bytes
        ))
    }

    /// Calls `commit` until it succeeds. None if the participant stops, or if an operator has applied the
    /// decision.
    pub(crate) async fn commit(&self, transaction: TransactionId, redo: &Bytes) -> Option<Durable> {
        let call = || self.manager.commit(transaction, redo.clone());
        let committed = self.apply_decision(transaction, StuckCall::Commit, Some(redo), call);
        committed.await.ok()
    }

    /// As [`commit`](Self::commit). If the promise is lost, `explain` completes the error that the operator
    /// sees.
    pub(crate) async fn commit_explained<F: Future<Output = String> + Send>(
        &self,
        transaction: TransactionId,
        redo: &Bytes,
        explain: impl Fn(String) -> F + Sync,
    ) -> Option<Durable> {
        let explain = &explain;
        let call = || -> BoxFuture<'_, _> {
            Box::pin(async move {
                match self.manager.commit(transaction, redo.clone()).await {
                    Err(ResourceError::Failed { source }) if source.is::<LostPromise>() => {
                        let error = error_text(&*source);
                        Err(ResourceError::promise_lost(explain(error).await))
                    }
                    committed => committed,
                }
            })
        };
        let committed = self.apply_decision(transaction, StuckCall::Commit, Some(redo), call);
        committed.await.ok()
    }

    /// Calls the resource manager's `sync` until it succeeds. None if the participant stops.
    pub(crate) async fn sync(&self) -> Option<()> {
        self.supervisor
            .retry_until_done("sync", || self.manager.sync())
            .await
    }

    /// Calls `abort` until it succeeds. None if the participant stops, or if an operator has applied the
    /// decision.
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
        self.apply_decision(transaction, StuckCall::Abort, redo.as_ref(), call)
            .await
    }

    /// Calls `settle` until it succeeds. None if the participant stops.
    pub(crate) async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Option<()> {
        self.supervisor
            .retry_for(transaction, "settle", || {
                self.manager.settle(transaction, settlement)
            })
            .await
    }

    /// Calls `forget` until it succeeds. None if the participant stops.
    pub(crate) async fn forget(&self, transactions: &[TransactionId]) -> Option<()> {
        self.supervisor
            .retry_until_done("forget", || self.manager.forget(transactions))
            .await
    }

    /// The transactions that the resource manager has prepared, if it lists them. None if the participant
    /// stops.
    pub(crate) async fn prepared(&self) -> Option<Option<Vec<TransactionId>>> {
        let listed = self
            .supervisor
            .retry_until_done("list", || self.manager.prepared())
            .await?;
        self.lacks_prepared.store(listed.is_none(), Ordering::Relaxed);
        Some(listed)
    }

    /// Applies a decision. Retries after a temporary failure, waits for an operator if the promise is lost,
    /// and stops the participant after a storage failure (R10).
    async fn apply_decision<'a, T>(
        &'a self,
        transaction: TransactionId,
        what: StuckCall,
        redo: Option<&Bytes>,
        call: impl Fn() -> BoxFuture<'a, Result<T, ResourceError>>,
    ) -> Result<T, Interruption> {
        if !self.stuck.is_empty() {
            Box::pin(self.unblock(transaction, what, redo)).await?;
        }
        let mut backoff = self.supervisor.backoff();
        loop {
            let failure = match self
                .supervisor
                .attempt(transaction, what.name(), async { call().await })
                .await
            {
                Ok(done) => {
                    if !self.stuck.is_empty() {
                        self.stuck.record_success(transaction);
                    }
                    return Ok(done);
                }
                Err(failure) => failure,
            };
            let delay = self.supervisor.next_delay(&mut backoff);
            Box::pin(self.wait_for_retry(transaction, what, redo, failure, delay)).await?;
        }
    }

    /// Unblocks a stuck branch: waits for an operator, or restores missing holds.
    async fn unblock(
        &self,
        transaction: TransactionId,
        what: StuckCall,
        redo: Option<&Bytes>,
    ) -> Result<(), Interruption> {
        if let Some(error) = self.stuck.previous_error(transaction) {
            self.wait_for_operator(transaction, what, error.to_owned())
                .await?;
        }
        while redo.is_some() && self.stuck.is_unrestored(transaction) {
            if !self.restorer.restore_for(transaction, what).await {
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
        delay: Duration,
    ) -> Result<(), Interruption> {
        match failure {
            CallFailure::Unavailable(error) | CallFailure::Panicked(error) => {
                self.stuck.record_failed_attempt(transaction, what, error);
                self.supervisor.wait(delay).await.ok_or(Interruption::Stopping)
            }
            CallFailure::PromiseLost(error) => self.wait_for_operator(transaction, what, error).await,
            CallFailure::Failed(failure) => {
                let error = error_text(&*failure);
                if self.has_lost_promise(transaction, redo).await {
                    return self.wait_for_operator(transaction, what, error).await;
                }
                // Until this generation is registered, every branch is from an earlier one.
                if self.stuck.is_recovered(transaction) || !self.lifecycle.is_registered() {
                    tracing::error!(%transaction, call = %what, %error,
                        "resource manager failed on a branch of an earlier start; the next start sets the branch aside and serves \
                         other branches");
                    self.supervisor.record_failures(vec![(transaction, error)]).await;
                }
                self.supervisor.fail_stop(failure).ok_or(Interruption::Stopping)
            }
        }
    }

    /// Whether the resource manager persists this prepared transaction itself (the redo is empty) but no
    /// longer lists it. If so, the failure concerns only this branch, not the whole storage.
    async fn has_lost_promise(&self, transaction: TransactionId, redo: Option<&Bytes>) -> bool {
        if !redo.is_some_and(Bytes::is_empty) {
            return false;
        }
        let listing = async { self.manager.prepared().await };
        let listed = self.supervisor.attempt(transaction, "list", listing).await;
        matches!(listed, Ok(Some(listed)) if !listed.contains(&transaction))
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
            released = self.stuck.wait_for_release(transaction) => released,
        };
        match released {
            Release::Retry => Ok(()),
            Release::Settled => Err(Interruption::Settled),
        }
    }

    /// Makes one attempt to apply a decision, at shutdown. Returns whether the decision is durably applied;
    /// none if the resource manager has failed and must not be called again (R10).
    pub(crate) async fn try_once(
        &self,
        transaction: TransactionId,
        what: StuckCall,
        redo: Bytes,
    ) -> Option<bool> {
        let call = async {
            if self.stuck.is_unrestored(transaction) {
                self.manager.restore(transaction, redo.clone()).await?;
                self.stuck.record_restore(transaction);
            }
            match what {
                StuckCall::Abort => self.manager.abort(transaction, Some(redo)).await,
                StuckCall::Commit | StuckCall::Restore => match self.manager.commit(transaction, redo).await?
                {
                    Durable::Already => Ok(()),
                    Durable::AfterSync => self.manager.sync().await,
                },
            }
        };
        match self.supervisor.attempt(transaction, what.name(), call).await {
            Ok(()) => Some(!self.is_unsynced(transaction)),
            Err(CallFailure::Failed(_)) => None,
            Err(CallFailure::Unavailable(_) | CallFailure::Panicked(_) | CallFailure::PromiseLost(_)) => {
                Some(false)
            }
        }
    }

    pub(crate) fn is_unsynced(&self, transaction: TransactionId) -> bool {
        self.manager.is_unsynced(transaction)
    }

    pub(crate) fn waits_for_locks(&self) -> bool {
        self.manager.waits_for_locks()
    }

    /// Asks the resource manager for the holders of the locks that a transaction's running call waits for.
    /// Empty after an error or the timeout.
    pub(crate) async fn lock_holders(&self, transaction: TransactionId) -> Vec<LockHolder> {
        let call = async { self.manager.lock_holders(transaction).await };
        let asked = timeout(
            LOCK_HOLDERS_TIMEOUT,
            self.supervisor.attempt(transaction, "lock_holders", call),
        );
        let mut holders = match asked.await {
            Ok(Ok(holders)) => holders,
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        holders.truncate(MAX_HOLDERS);
        holders
    }
}
