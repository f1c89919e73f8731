//! Restores the holds of prepared branches, before any traffic (R3).
//!
//! The participant cannot tell a storage outage from a hold that can never be restored, unless the resource
//! manager reports a lost promise. Without that report, the participant admits new operations despite a
//! branch's missing holds only if `restore` has failed for that branch at two starts, and has succeeded for
//! another branch. While no branch can be restored, operations of new transactions are refused: they could
//! take held resources.

use std::sync::Arc;

use bytes::Bytes;
use unanimo_core::TransactionId;
use unanimo_core::participant::{Backoff, RecoveredBranch};

use super::any_resource_manager::AnyResourceManager;
use super::api::Settlement;
use super::stuck::{NotSetAside, RESTORE_FAILED, Release, StuckBranches, StuckCall};
use super::supervisor::{BoxError, CallFailure, CallSupervisor, error_text};
use crate::lifecycle::Lifecycle;

/// How many panics of `restore` one start retries; a further panic counts as a failure. With backoff, these
/// retries take a few seconds.
const MAX_PANICS: u32 = 10;

/// The remedy if no hold can be restored.
const REMEDY: &str = "repair the storage of the resource manager; restart the service if it still does not recover; \
                      docs/operations/runbook.md, \"No promise can be restored\", has details";

/// Restores holds, and tracks those that are still missing.
pub(crate) struct PromiseRestorer {
    manager: Arc<dyn AnyResourceManager>,
    supervisor: Arc<CallSupervisor>,
    stuck: Arc<StuckBranches>,
    lifecycle: Arc<Lifecycle>,
    /// Locked while `restore` runs, so that `settle` waits for it.
    missing_holds: tokio::sync::Mutex<UnrestoredPromises>,
}

impl PromiseRestorer {
    pub(crate) fn new(
        manager: &Arc<dyn AnyResourceManager>,
        supervisor: &Arc<CallSupervisor>,
        stuck: &Arc<StuckBranches>,
        lifecycle: &Arc<Lifecycle>,
    ) -> Self {
        Self {
            manager: Arc::clone(manager),
            supervisor: Arc::clone(supervisor),
            stuck: Arc::clone(stuck),
            lifecycle: Arc::clone(lifecycle),
            missing_holds: tokio::sync::Mutex::default(),
        }
    }

    /// Restores all holds. A storage failure stops the participant, unless `restore` of the same branch has
    /// already made an earlier start fail. None if the participant stops.
    pub(crate) async fn restore_all(&self, promises: &[RecoveredBranch]) -> Option<()> {
        let mut missing = self.missing_holds.lock().await;
        let (mut new, mut panics) = (Vec::new(), 0);
        for promise in promises {
            let Some(redo) = promise.redo_to_restore() else {
                continue;
            };
            let transaction = promise.branch.transaction();
            let Err(failure) = self.restore(transaction, redo, &mut panics).await? else {
                missing.is_one_restored = true;
                continue;
            };
            let is_lost = matches!(failure, CallFailure::PromiseLost(_));
            let failure = failure.into_error();
            missing.promises.push(UnrestoredPromise {
                transaction,
                redo: redo.clone(),
                error: error_text(&*failure),
                is_lost,
                is_aborted: false,
            });
            if !is_lost && !self.stuck.failed_restore_before(transaction) {
                new.push((transaction, failure));
            }
        }
        if !new.is_empty() {
            return self.fail_start(new).await;
        }
        drop(missing);
        let mut backoff = self.supervisor.backoff();
        while self.missing_holds.lock().await.may_be_restored() {
            self.restore_round(&mut backoff).await?;
        }
        Some(())
    }

    /// Retries `restore` until it succeeds or fails permanently. None if the participant stops.
    async fn restore(
        &self,
        transaction: TransactionId,
        redo: &Bytes,
        panics: &mut u32,
    ) -> Option<Result<(), CallFailure>> {
        let mut backoff = self.supervisor.backoff();
        loop {
            match self.try_restore(transaction, redo).await {
                Err(CallFailure::Unavailable(_)) => {}
                Err(CallFailure::Panicked(_)) if *panics < MAX_PANICS => *panics += 1,
                ended => return Some(ended),
            }
            self.supervisor.back_off(&mut backoff).await?;
        }
    }

    async fn try_restore(&self, transaction: TransactionId, redo: &Bytes) -> Result<(), CallFailure> {
        let call = async { self.manager.restore(transaction, redo.clone()).await };
        self.supervisor.attempt(transaction, "restore", call).await?;
        if self.stuck.failed_restore_before(transaction) {
            self.supervisor.remove_failure(transaction).await;
        }
        self.stuck.record_restore(transaction);
        Ok(())
    }

    /// Stops the participant because of branches that fail for the first time, and records them for the next
    /// start.
    async fn fail_start(&self, mut failures: Vec<(TransactionId, BoxError)>) -> Option<()> {
        let noted = failures.iter().map(|(transaction, failure)| {
            let error = error_text(&**failure);
            tracing::error!(%transaction, %error, "cannot restore the holds of a promise; restart the service");
            (*transaction, format!("{RESTORE_FAILED}{error}"))
        });
        self.supervisor.record_failures(noted.collect()).await;
        self.supervisor.fail_stop(failures.swap_remove(0).1)
    }

    /// Sets aside the branches whose holds are missing. If the fault may lie with the storage and not with
    /// these branches, also refuses new operations, which could take the resources that the branches should
    /// hold.
    pub(crate) async fn set_missing_aside(&self) {
        let missing = self.missing_holds.lock().await;
        for promise in &missing.promises {
            let error = promise.error.clone();
            self.stuck
                .set_aside(promise.transaction, StuckCall::Restore, error);
        }
        if !missing.is_fault_per_branch() {
            self.lifecycle.refuse_operations();
            tracing::error!(
                promises = missing.promises.len(),
                remedy = REMEDY,
                "no promise can be restored; refusing operations of new transactions"
            );
        }
    }

    /// Retries `restore` in the background, and admits operations once they are safe. None if the participant
    /// stops.
    pub(crate) async fn keep_restoring(&self) -> Option<()> {
        let mut backoff = self.supervisor.backoff();
        loop {
            let missing = self.missing_holds.lock().await;
            if missing.is_fault_per_branch() {
                self.lifecycle.admit_operations();
            }
            if missing.promises.is_empty() {
                return Some(());
            }
            drop(missing);
            self.restore_round(&mut backoff).await?;
        }
    }

    /// Calls `restore` once for each missing hold, after a backoff. None if the participant stops.
    async fn restore_round(&self, backoff: &mut Backoff) -> Option<()> {
        self.supervisor.back_off(backoff).await?;
        let mut missing = self.missing_holds.lock().await;
        missing.failed_rounds += 1;
        let mut at = 0;
        while at < missing.promises.len() {
            if missing.promises[at].is_lost || !self.retry_restore(&mut missing, at).await {
                at += 1;
            }
        }
        Some(())
    }

    /// Restores the holds of a branch whose decision is known. If that fails, the branch is set aside.
    pub(super) async fn restore_for(&self, transaction: TransactionId, what: StuckCall) -> bool {
        let mut missing = self.missing_holds.lock().await;
        let mut promises = missing.promises.iter();
        let Some(at) = promises.position(|promise| promise.transaction == transaction) else {
            // Another round has restored the holds.
            return true;
        };
        let is_restored = self.retry_restore(&mut missing, at).await;
        if !is_restored {
            let promise = &mut missing.promises[at];
            promise.is_aborted = what == StuckCall::Abort;
            let error = format!("its holds cannot be restored: {}", promise.error);
            // Set aside under the lock, so that no concurrent round restores the holds in between.
            self.stuck.set_aside(transaction, what, error);
        }
        is_restored
    }

    /// Calls `restore` for one branch, and removes it from the list on success.
    async fn retry_restore(&self, missing: &mut UnrestoredPromises, at: usize) -> bool {
        let promise = &mut missing.promises[at];
        match self.try_restore(promise.transaction, &promise.redo).await {
            Ok(()) => {
                missing.promises.remove(at);
                (missing.is_one_restored, missing.failed_rounds) = (true, 0);
                true
            }
            Err(failure) => {
                promise.is_lost = matches!(failure, CallFailure::PromiseLost(_));
                if matches!(failure, CallFailure::Unavailable(_)) {
                    missing.failed_rounds = 0;
                }
                promise.error = error_text(&*failure.into_error());
                false
            }
        }
    }

    /// Notes that an operator has settled a branch that was set aside. Waits for a running `restore`, whose
    /// holds would otherwise never be released.
    pub(crate) async fn settle(&self, transaction: TransactionId) -> Result<Settlement, NotSetAside> {
        let mut missing = self.missing_holds.lock().await;
        let call = self.stuck.release(transaction, Release::Settled)?;
        missing
            .promises
            .retain(|promise| promise.transaction != transaction);
        Ok(match call {
            StuckCall::Commit => Settlement::Commit,
            StuckCall::Abort => Settlement::Abort,
            StuckCall::Restore => unreachable!("only a decided branch can be released"),
        })
    }
}

/// Number of consecutive failed rounds after which a start continues without the missing holds. With backoff,
/// that many rounds take a few seconds.
const MAX_FAILED_ROUNDS: u32 = 10;

/// Prepared branches of earlier generations whose holds are not restored yet, in journal order.
#[derive(Default)]
struct UnrestoredPromises {
    promises: Vec<UnrestoredPromise>,
    /// Whether this generation has restored a hold.
    is_one_restored: bool,
    /// Consecutive rounds in which no `restore` succeeded or returned `Unavailable`.
    failed_rounds: u32,
}

struct UnrestoredPromise {
    transaction: TransactionId,
    redo: Bytes,
    /// The last error of the resource manager.
    error: String,
    /// Whether the error is permanent.
    is_lost: bool,
    /// Whether the decision is Abort, in which case the holds are not needed.
    is_aborted: bool,
}

impl UnrestoredPromises {
    /// Whether the fault lies with individual branches, and not with the storage.
    fn is_fault_per_branch(&self) -> bool {
        self.are_all_lost_or_aborted() || self.is_one_restored && self.failed_rounds >= MAX_FAILED_ROUNDS
    }

    fn are_all_lost_or_aborted(&self) -> bool {
        let is_free = |promise: &UnrestoredPromise| promise.is_lost || promise.is_aborted;
        self.promises.iter().all(is_free)
    }

    /// Whether another round may restore more holds.
    fn may_be_restored(&self) -> bool {
        !self.are_all_lost_or_aborted() && self.failed_rounds < MAX_FAILED_ROUNDS
    }
}
