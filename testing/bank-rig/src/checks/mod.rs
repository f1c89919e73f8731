//! The checks after a run.
//!
//! The example's [audit](reference_bank::audit) compares the application, the coordinators and the ledgers. A
//! run under faults can check more, because it sees inside the banks: that no transaction was aborted after
//! all its members had promised, that the audits during the run read the right sum, that no database keeps a
//! prepared transaction, and that no participant received a message which the protocol forbids.
//!
//! [`collect`] gathers the [`Evidence`]. [`audit`] does no IO, so that tests can plant any violation.

pub mod collect;
pub mod in_doubt;
mod sums;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reference_bank::BankName;
use reference_bank::audit::{Records, Violation, audit_records, total};
use reference_bank::audit_locks::SubmittedAudit;
use reference_bank::transfer::{SubmittedTransfer, operations};
use unanimo_core::{AbortReason, Decision, Timestamp, TransactionId};

pub use self::sums::AuditCounts;
use self::sums::audit_sums;
use crate::counted;

/// A branch that is prepared within this time of the transaction's start counts as timely: the voting timeout
/// is at least 10 seconds, so its vote arrives in time unless a disk stalls. If a branch is prepared later, a
/// `DeadlinePassed` abort is not a violation, because a bank whose database was down may prepare just before
/// the deadline.
const TIMELY_PREPARE: Duration = Duration::from_secs(5);

/// The input of the audit.
#[derive(Clone, Debug, Default)]
pub struct Evidence {
    /// The records of the application, the coordinators and the banks.
    pub records: Records,
    /// The audits submitted during the transfers, with the outcomes that the auditor received.
    pub audits: Vec<SubmittedAudit>,
    /// The sum that each bank recorded for each committed audit.
    pub sums: BTreeMap<BankName, BTreeMap<TransactionId, u64>>,
    /// The transactions that each bank promised before it voted No and before any bank received their
    /// decision, with the time just before the promise was recorded.
    pub promised: BTreeMap<BankName, BTreeMap<TransactionId, Timestamp>>,
    /// Transactions with more than one entry in a bank's ledger.
    pub repeated: BTreeMap<BankName, BTreeSet<TransactionId>>,
    /// The number of transactions that each database still has prepared.
    pub left_prepared: BTreeMap<BankName, u64>,
    /// Messages that each bank's participant refused as protocol violations.
    pub refused_messages: BTreeMap<BankName, u64>,
}

/// The result of the audit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Audit {
    /// All violations.
    pub violations: Vec<Violation>,
    /// The sum of all accounts before the run, in cents.
    pub total_before: u128,
    /// The sum of all accounts after the run, in cents.
    pub total_after: u128,
    /// Transactions that were aborted after every member had prepared.
    pub aborted_fully_prepared: u64,
    /// Transactions that the databases still have prepared.
    pub left_prepared: u64,
    /// Counts of the audits that ran during the transfers.
    pub audits: AuditCounts,
}

/// Finds all violations in the evidence.
pub fn audit(evidence: &Evidence) -> Audit {
    let mut violations = audit_records(&evidence.records);
    let aborted_fully_prepared = audit_promises(evidence, &mut violations);
    let audits = audit_sums(evidence, &mut violations);
    for (bank, &count) in evidence.refused_messages.iter().filter(|(_, count)| **count > 0) {
        let messages = counted(count, "message that breaks", "messages that break");
        violations.push(Violation(format!(
            "refused messages: the participant of {bank} refused {messages} the protocol's rules"
        )));
    }
    for (bank, repeated) in &evidence.repeated {
        for transaction in repeated {
            violations.push(Violation(format!(
                "applied twice: {bank} has several ledger entries of transaction {transaction}"
            )));
        }
    }
    for (bank, &count) in evidence.left_prepared.iter().filter(|(_, count)| **count > 0) {
        let transactions = counted(count, "prepared transaction", "prepared transactions");
        violations.push(Violation(format!(
            "left prepared: the database of {bank} has {transactions}"
        )));
    }
    Audit {
        violations,
        total_before: total(&evidence.records.opening),
        total_after: total(&evidence.records.closing),
        aborted_fully_prepared,
        left_prepared: evidence.left_prepared.values().sum(),
        audits,
    }
}

/// Checks that no transaction was aborted after every member had prepared in time. Returns the number of
/// violations.
fn audit_promises(evidence: &Evidence, violations: &mut Vec<Violation>) -> u64 {
    let transfers = evidence.records.submitted.iter().map(|submitted| {
        let SubmittedTransfer {
            transfer,
            transaction,
            received,
        } = submitted;
        let branches = operations(transfer.from, transfer.to, transfer.amount);
        let banks: Vec<BankName> = branches.into_iter().map(|(bank, _)| bank).collect();
        (*transaction, received, banks)
    });
    let audits = evidence
        .audits
        .iter()
        .map(|audit| (audit.transaction, &audit.received, BankName::ALL.to_vec()));
    let mut found = 0;
    for (transaction, received, banks) in transfers.chain(audits) {
        let abort = [evidence.records.recorded.get(&transaction), received.decision()]
            .into_iter()
            .flatten()
            .find(|decision| !decision.is_commit());
        let in_time = |abort: &Decision, bank: &BankName| {
            let promises = evidence.promised.get(bank);
            let at = promises.and_then(|promises| promises.get(&transaction));
            at.is_some_and(|at| {
                let is_early = at.since(transaction.timestamp()) < TIMELY_PREPARE;
                is_early || !matches!(abort, Decision::Abort(AbortReason::DeadlinePassed { .. }))
            })
        };
        if let Some(abort) = abort.filter(|abort| banks.iter().all(|bank| in_time(abort, bank))) {
            found += 1;
            violations.push(Violation(format!(
                "aborted fully prepared: {transaction}: every participating bank has the promise in its journal, \
                 the outcome is {abort}"
            )));
        }
    }
    found
}
