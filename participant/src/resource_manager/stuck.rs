//! Branches that the resource manager cannot finish. They are listed for operators, and do not stop the
//! participant.
//!
//! The participant never abandons a decision, and never acknowledges it before it is applied. So a stuck
//! branch waits: some are retried, others are *set aside* until an operator releases them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use thiserror::Error;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;
use unanimo_core::{ParticipantId, TransactionId};
use unanimo_trace::LogLimiter;

use crate::StopReason;

/// How long a branch may keep failing before operators are alerted. Longer than a database takes to restart.
const ALARM_AFTER: Duration = Duration::from_secs(10);

/// The remedy for a decided branch that was set aside.
const REMEDY: &str = "make the branch's data match the decision by hand, then run `unanimo settle`; \
                      docs/operations/runbook.md, \"Branches changed by hand\", has the procedure";

/// The remedy for a branch whose holds are missing. Operators can release the branch only once its decision
/// is known.
const RESTORE_REMEDY: &str = "fix the cause of the error; the participant retries `restore`, at the latest when \
                              it receives the decision";

/// Prefix that identifies a recorded failure as one of `restore`; failures without it come from a commit or
/// an abort. The branch table stores this text, so it must never change.
pub(crate) const RESTORE_FAILED: &str = "its holds could not be restored: ";

/// A branch that the resource manager cannot finish. The coordinators redeliver the decision until it is
/// acknowledged.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StuckBranch {
    /// The transaction that the branch is part of.
    pub transaction: TransactionId,
    /// The call that fails.
    pub call: StuckCall,
    /// Its last error, with every cause.
    pub error: String,
    /// Time since this process detected the failure.
    pub since: Duration,
    /// Whether the branch's commit or abort is retried only on [request](crate::Participant::retry_branch),
    /// or once its holds are restored. Otherwise the participant keeps retrying. Always true for
    /// [`StuckCall::Restore`], although the participant retries that call itself, at the latest when it
    /// receives the decision.
    pub set_aside: bool,
}

/// The call of the resource manager that a stuck branch needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StuckCall {
    /// The holds could not be restored at the start. Other transactions may take the resources.
    Restore,
    /// The decision is Commit.
    Commit,
    /// The decision is Abort.
    Abort,
}

impl StuckCall {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Restore => "restore",
            Self::Commit => "commit",
            Self::Abort => "abort",
        }
    }
}

impl fmt::Display for StuckCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The branch is not set aside: it is unknown, has ended, waits for its decision, or is being retried.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("transaction {transaction} is not set aside at this participant; nothing was done")]
pub struct NotSetAside {
    /// The id that the caller named.
    pub transaction: TransactionId,
}

/// A branch was not settled.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum SettleError {
    /// There is nothing to settle.
    #[error(transparent)]
    NotSetAside(#[from] NotSetAside),
    /// The participant has stopped, and it is unknown whether the settlement was recorded. If the next start
    /// sets the branch aside again, settle it again.
    #[error(
        "the participant has stopped; settle the branch after the next start if it is still set aside: {0}"
    )]
    Stopped(StopReason),
}

/// The stuck branches of one participant.
pub(crate) struct StuckBranches {
    participant: ParticipantId,
    /// Prepared branches of earlier generations. If one of them stops the participant, the next start sets it
    /// aside.
    recovered: BTreeSet<TransactionId>,
    /// Branches whose `restore` stopped an earlier start.
    failed_restore_before: BTreeSet<TransactionId>,
    /// Branches whose commit or abort stopped an earlier generation, with the error. A retry may stop the
    /// current generation, too.
    previous_errors: BTreeMap<TransactionId, String>,
    branches: Mutex<BTreeMap<TransactionId, StuckState>>,
    /// Number of stuck branches, readable without the lock.
    count: AtomicUsize,
    /// Notified when a branch that was set aside is released.
    released: Notify,
    /// Notified when a branch is set aside.
    newly_set_aside: Notify,
    /// Rate limits, because in an outage of the resource manager every branch gets stuck.
    alarm_log: LogLimiter,
    recovery_log: LogLimiter,
}

struct StuckState {
    call: StuckCall,
    error: String,
    since: Instant,
    retry: RetryState,
    /// Its holds have been missing since the start, and have to be restored before a commit or an abort.
    is_unrestored: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RetryState {
    /// The call is being retried, and no alarm has been raised yet.
    Running,
    /// The call is being retried, and an alarm has been raised.
    Alarmed,
    /// The call is not retried until an operator releases the branch, or its holds are restored.
    SetAside,
}

/// The operator's choice for a branch that was set aside.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    /// Retry the call of the resource manager.
    Retry,
    /// An operator has applied the decision.
    Settled,
}

impl StuckBranches {
    /// Creates the list at a start, from the recovered branches and their recorded failures.
    pub(crate) fn new(
        participant: ParticipantId,
        recovered: BTreeSet<TransactionId>,
        previous_errors: BTreeMap<TransactionId, String>,
    ) -> Self {
        let (unrestored, previous_errors): (BTreeMap<_, _>, BTreeMap<_, _>) = previous_errors
            .into_iter()
            .partition(|(_, error)| error.starts_with(RESTORE_FAILED));
        Self {
            participant,
            recovered,
            failed_restore_before: unrestored.into_keys().collect(),
            previous_errors,
            branches: Mutex::default(),
            count: AtomicUsize::new(0),
            released: Notify::new(),
            newly_set_aside: Notify::new(),
            alarm_log: LogLimiter::default(),
            recovery_log: LogLimiter::default(),
        }
    }

    /// Whether no branch is stuck, and no commit or abort has stopped an earlier generation. Takes no lock.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0 && self.previous_errors.is_empty()
    }

    /// Whether the branch was prepared in an earlier generation.
    pub(crate) fn is_recovered(&self, transaction: TransactionId) -> bool {
        self.recovered.contains(&transaction)
    }

    /// Records that a call for the branch has failed and will be retried.
    pub(crate) fn record_failed_attempt(&self, transaction: TransactionId, call: StuckCall, error: String) {
        let mut branches = self.lock();
        let stuck = branches.entry(transaction).or_insert_with(|| StuckState {
            call,
            error: String::new(),
            since: Instant::now(),
            retry: RetryState::Running,
            is_unrestored: false,
        });
        (stuck.call, stuck.error) = (call, error);
        if stuck.retry == RetryState::Running && stuck.since.elapsed() >= ALARM_AFTER {
            stuck.retry = RetryState::Alarmed;
            if let Some(omitted) = self.alarm_log.admit() {
                tracing::error!(participant = %self.participant, %transaction, %call, error = %stuck.error, omitted,
                    "resource manager keeps failing to finish a branch; retrying");
            }
        }
        self.recount(&branches);
    }

    /// Records a permanent failure of the branch.
    pub(crate) fn set_aside(&self, transaction: TransactionId, call: StuckCall, error: String) {
        let remedy = match call {
            StuckCall::Restore => RESTORE_REMEDY,
            StuckCall::Commit | StuckCall::Abort => REMEDY,
        };
        tracing::error!(participant = %self.participant, %transaction, %call, %error, remedy,
            "a branch is set aside: the resource manager cannot finish it");
        let mut branches = self.lock();
        let known = branches.get(&transaction);
        let stuck = StuckState {
            call,
            error,
            since: known.map_or_else(Instant::now, |stuck| stuck.since),
            retry: RetryState::SetAside,
            is_unrestored: call == StuckCall::Restore || known.is_some_and(|stuck| stuck.is_unrestored),
        };
        branches.insert(transaction, stuck);
        self.recount(&branches);
        drop(branches);
        self.newly_set_aside.notify_waiters();
    }

    /// Resolves when a branch is set aside after this call, even if that happens before the first poll.
    pub(crate) fn next_set_aside(&self) -> Notified<'_> {
        self.newly_set_aside.notified()
    }

    /// The error with which the branch stopped an earlier generation, if any.
    pub(crate) fn previous_error(&self, transaction: TransactionId) -> Option<&str> {
        self.previous_errors.get(&transaction).map(String::as_str)
    }

    /// Whether a failed `restore` of this branch stopped an earlier start.
    pub(crate) fn failed_restore_before(&self, transaction: TransactionId) -> bool {
        self.failed_restore_before.contains(&transaction)
    }

    /// Whether the holds of the branch have been missing since the start.
    pub(crate) fn is_unrestored(&self, transaction: TransactionId) -> bool {
        let branches = self.lock();
        branches
            .get(&transaction)
            .is_some_and(|stuck| stuck.is_unrestored)
    }

    /// Records that the holds of the branch are restored. If it was set aside because they were missing, its
    /// commit or abort is retried.
    pub(crate) fn record_restore(&self, transaction: TransactionId) {
        let mut branches = self.lock();
        let Some(stuck) = branches.get_mut(&transaction) else {
            return;
        };
        stuck.is_unrestored = false;
        stuck.retry = RetryState::Alarmed;
        match stuck.call {
            StuckCall::Restore => self.remove(branches, transaction),
            StuckCall::Commit | StuckCall::Abort => self.released.notify_waiters(),
        }
    }

    /// Records that a call has succeeded after failures.
    pub(crate) fn record_success(&self, transaction: TransactionId) {
        self.remove(self.lock(), transaction);
    }

    fn remove(
        &self,
        mut branches: MutexGuard<'_, BTreeMap<TransactionId, StuckState>>,
        transaction: TransactionId,
    ) {
        let stuck = branches.remove(&transaction);
        self.recount(&branches);
        drop(branches);
        if stuck.is_some_and(|stuck| stuck.is_alarming())
            && let Some(omitted) = self.recovery_log.admit()
        {
            tracing::info!(participant = %self.participant, %transaction, omitted, "branch is no longer stuck");
        }
    }

    /// Whether the branch waits for an operator, and its decision is known.
    pub(crate) fn is_set_aside(&self, transaction: TransactionId) -> bool {
        let branches = self.lock();
        branches
            .get(&transaction)
            .is_some_and(StuckState::waits_for_operator)
    }

    /// Releases a branch that was set aside, and returns the call that had failed.
    pub(crate) fn release(
        &self,
        transaction: TransactionId,
        release: Release,
    ) -> Result<StuckCall, NotSetAside> {
        let mut branches = self.lock();
        let stuck = branches
            .get_mut(&transaction)
            .filter(|stuck| stuck.waits_for_operator())
            .ok_or(NotSetAside { transaction })?;
        let call = stuck.call;
        match release {
            Release::Retry => stuck.retry = RetryState::Alarmed,
            Release::Settled => _ = branches.remove(&transaction),
        }
        self.recount(&branches);
        drop(branches);
        self.released.notify_waiters();
        Ok(call)
    }

    /// Resolves when a branch that was set aside is released.
    pub(crate) async fn wait_for_release(&self, transaction: TransactionId) -> Release {
        loop {
            let mut released = std::pin::pin!(self.released.notified());
            // Enabled before the check, so that no notification is missed.
            released.as_mut().enable();
            match self.lock().get(&transaction) {
                None => return Release::Settled,
                Some(stuck) if stuck.retry != RetryState::SetAside => return Release::Retry,
                Some(_) => {}
            }
            released.await;
        }
    }

    /// Branches that failed in an earlier generation and wait for an operator.
    pub(crate) fn list_shutdown_retries(&self) -> Vec<TransactionId> {
        let candidates = self.previous_errors.keys().copied();
        candidates
            .filter(|transaction| self.is_set_aside(*transaction))
            .collect()
    }

    /// Number of branches that wait for an operator and whose decision is known.
    pub(crate) fn set_aside_count(&self) -> usize {
        if self.is_empty() {
            return 0;
        }
        let branches = self.lock();
        branches
            .values()
            .filter(|stuck| stuck.waits_for_operator())
            .count()
    }

    /// Branches that need an operator.
    pub(crate) fn list(&self) -> Vec<StuckBranch> {
        let branches = self.lock();
        let alarming = branches.iter().filter(|(_, stuck)| stuck.is_alarming());
        let listed = alarming.map(|(transaction, stuck)| stuck.to_branch(*transaction));
        listed.collect()
    }

    /// Returns the branch if its last call has failed, even if it does not need an operator yet.
    pub(crate) fn find(&self, transaction: TransactionId) -> Option<StuckBranch> {
        let branches = self.lock();
        let stuck = branches.get(&transaction)?;
        Some(stuck.to_branch(transaction))
    }

    fn recount(&self, branches: &BTreeMap<TransactionId, StuckState>) {
        self.count.store(branches.len(), Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TransactionId, StuckState>> {
        self.branches.lock()
    }
}

impl StuckState {
    fn to_branch(&self, transaction: TransactionId) -> StuckBranch {
        StuckBranch {
            transaction,
            call: self.call,
            error: self.error.clone(),
            since: self.since.elapsed(),
            set_aside: self.retry == RetryState::SetAside,
        }
    }

    fn waits_for_operator(&self) -> bool {
        self.retry == RetryState::SetAside && self.call != StuckCall::Restore
    }

    fn is_alarming(&self) -> bool {
        match self.retry {
            RetryState::Alarmed | RetryState::SetAside => true,
            RetryState::Running => false,
        }
    }
}
