//! Audits while transfers run: a transaction that reads the sum of all accounts at both banks.
//!
//! Two plain reads could see a transfer's debit at one bank and miss its credit at the other. Unanimo makes a
//! transaction atomic, but leaves isolation to the participants. So each bank has a lock on all its accounts.
//! An audit's branch waits until no transfer is prepared at the bank, takes the lock, reads the sum, and
//! votes Yes with the sum as its redo. New transfers wait until the audit is decided. A `ReadOnly` vote would
//! not do: it releases the lock after the vote, when the other bank may not have read yet.
//! [`bank_with_audits`](crate::bank_with_audits) puts this lock around the plain bank.
//!
//! ```text
//! leader                        bank-north                     bank-south
//!   │ Commit(t) ────────────────►│ t applied                     │ t promised
//!   │ Prepare(audit) ───────────►│ no promise left: lock, read   │
//!   │ Prepare(audit) ────────────┼──────────────────────────────►│ t is promised: wait
//!   │◄──────────────────── Yes ──┤ (the sum is the redo)         │
//!   │ Prepare(u) ───────────────►│ transfer u waits              │
//!   │ Commit(t) ─────────────────┼──────────────────────────────►│ t applied: lock, read
//!   │◄───────────────────────────┼────────────────────────── Yes ┤
//!   │ Decide(audit, Commit) on disk on a majority                │
//!   │ Commit(audit) ────────────►│ sum written, lock released    │
//!   │ Commit(audit) ─────────────┼──────────────────────────────►│ sum written, lock released
//!   │◄──────────────────── Yes ──┤ u promised                    │
//! ```
//!
//! # Why a committed audit has seen a consistent cut
//!
//! This is strict two-phase locking with one lock for each bank. Transfers hold it in one shared mode, from
//! prepare until they are applied or aborted there; audits hold it in another shared mode, from their read
//! until their decision. The two modes exclude each other. A committed audit held the locks of *both* banks
//! from the later of its two reads until its decision, because a bank votes Yes only after taking the lock,
//! and the decision follows both votes.
//!
//! Suppose bank A applied a transfer before the audit read at A. The transfer had committed, so bank B had
//! prepared it before that read, and thus before the audit's decision. B prepares no transfer between the
//! audit's lock and its decision, so B prepared the transfer before the audit took B's lock. The audit
//! therefore waited until B had applied the transfer, too. An audit never sees half a transfer.
//!
//! # Deadlocks
//!
//! A transfer may be prepared at one bank and arrive at the other after the audit has locked that bank. The
//! transfer and the audit then wait for each other, so both have a timeout, after which the bank votes No. To
//! make this rare, an audit names a time in the near future, its cut. Both banks admit transfers that started
//! before the cut, make later ones wait, and take the lock after the cut. Clock skew makes deadlocks more
//! frequent and affects nothing else.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;
use unanimo_client::{Client, Operation as BranchOperation, TransactionId};
use unanimo_core::{Cause, Reason, Timestamp};
use unanimo_participant::Preparation;
use unanimo_transport::{Clock as _, SystemClock};

use crate::transfer::SubmitOutcome;
use crate::{BankName, BankRequest};

/// How long a transfer waits for an audit's decision: half of the default voting timeout, so that the
/// transfer's No arrives in time. The decision usually takes milliseconds, unless a bank or the leader has
/// failed.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How far in the future an audit sets its cut: about the time that its request takes to reach the banks.
const CUT_AHEAD: Duration = Duration::from_millis(15);
/// Delay between the cut and the lock, for transfers in transit that started before the cut.
const GRACE_PERIOD: Duration = Duration::from_millis(25);
/// How far in the future an audit's cut may be: all later transfers wait for the audit.
const MAX_CUT_AHEAD: Duration = Duration::from_secs(1);
/// Maximum number of concurrent audits. One is usual. Each audit blocks transfers, so many audits indicate a
/// mistake or an attack.
const MAX_AUDITS: usize = 8;

/// Runs an audit as one transaction, and waits for its outcome. If it commits, each bank records the sum that
/// it has read.
pub async fn submit_audit(client: &Client, timeout: Duration) -> SubmittedAudit {
    let transaction = client.new_transaction();
    let cut = SystemClock.now().after(CUT_AHEAD);
    let read = BankRequest::Audit { cut }.encode();
    let branches = BankName::ALL.map(|bank| (bank.participant(), BranchOperation::new(read.clone())));
    let answer = client.submit(transaction, Vec::from(branches), timeout).await;
    SubmittedAudit {
        transaction,
        received: answer.into(),
    }
}

/// An audit with its outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubmittedAudit {
    /// The id under which the banks record their sums.
    pub transaction: TransactionId,
    /// The received outcome.
    pub received: SubmitOutcome,
}

/// The active audits at one bank.
#[derive(Debug, Default)]
pub struct AuditLocks {
    audits: BTreeMap<TransactionId, AuditLock>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AuditLock {
    /// The audit does not hold the lock yet, and waits for transfers that started before its cut.
    Announced { cut: Timestamp },
    /// Holds the lock.
    Held,
}

impl AuditLocks {
    /// Blocks transfers that start at or after the cut. The error is the reason for a No.
    pub fn announce(&mut self, audit: TransactionId, cut: Timestamp) -> Result<(), Reason> {
        let to_cut = cut.since(SystemClock.now());
        if to_cut > MAX_CUT_AHEAD {
            return Err(Reason::not_understood(format!(
                "malformed operation: the cut is {to_cut:?} ahead, use at most {MAX_CUT_AHEAD:?}"
            )));
        }
        if self.audits.len() >= MAX_AUDITS && !self.audits.contains_key(&audit) {
            return Err(Reason::new(Cause::Busy, "busy: too many concurrent audits"));
        }
        self.audits.insert(audit, AuditLock::Announced { cut });
        Ok(())
    }

    /// Takes the lock: blocks all new transfers.
    pub(crate) fn hold(&mut self, audit: TransactionId) {
        self.audits.insert(audit, AuditLock::Held);
    }

    /// Releases the audit's lock or announcement, if any.
    pub fn release(&mut self, audit: TransactionId) {
        self.audits.remove(&audit);
    }

    /// Whether an audit blocks this transfer.
    pub fn has_to_wait(&self, transfer: TransactionId) -> bool {
        self.blocking_audits(transfer).next().is_some()
    }

    /// The audits for which a transfer has to wait.
    pub fn blocking_audits(&self, transfer: TransactionId) -> impl Iterator<Item = TransactionId> {
        let audits = self.audits.iter().filter(move |(audit, lock)| match lock {
            AuditLock::Announced { cut } => **audit != transfer && transfer.timestamp() >= *cut,
            AuditLock::Held => **audit != transfer,
        });
        audits.map(|(audit, _)| *audit)
    }

    /// Whether an audit waits for its lock.
    pub(crate) fn is_waiting(&self, audit: TransactionId) -> bool {
        matches!(self.audits.get(&audit), Some(AuditLock::Announced { .. }))
    }
}

/// A transient No: a retry as a new transaction may succeed.
pub fn busy(why: &str) -> Preparation {
    Preparation::No {
        reason: format!("busy: {why}"),
    }
}

/// Sleeps until the grace period after the cut has passed, so that earlier transfers can arrive.
pub async fn wait_for_cut(cut: Timestamp) {
    let to_lock = cut.after(GRACE_PERIOD).since(SystemClock.now());
    if !to_lock.is_zero() {
        sleep(to_lock).await;
    }
}
