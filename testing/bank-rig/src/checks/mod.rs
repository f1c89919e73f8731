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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use reference_bank::BankName;
use reference_bank::audit::{Records, Violation, agree, audit_records, describe, describe_recorded, total};
use reference_bank::audit_locks::SubmittedAudit;
use reference_bank::transfer::{SubmitOutcome, SubmittedTransfer, operations};
use unanimo_core::{AbortReason, Decision, Timestamp, TransactionId};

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

/// Counts of the audits that ran during the transfers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuditCounts {
    /// Committed audits.
    pub committed: u64,
    /// Aborted and refused audits, usually because of contention.
    pub refused: u64,
    /// Audits whose outcome the auditor did not receive.
    pub unknown: u64,
    /// Committed audits with a wrong or incomplete sum, and aborted audits with a recorded sum.
    pub wrong: u64,
}

/// Checks that committed audits read the right sum, and that no bank recorded a sum for an aborted audit.
fn audit_sums(evidence: &Evidence, violations: &mut Vec<Violation>) -> AuditCounts {
    let expected = total(&evidence.records.opening);
    let mut counts = AuditCounts::default();
    for SubmittedAudit {
        transaction,
        received,
    } in &evidence.audits
    {
        let transaction = *transaction;
        match received {
            SubmitOutcome::Decided(decision) if decision.is_commit() => counts.committed += 1,
            SubmitOutcome::Decided(_) | SubmitOutcome::Refused(_) => counts.refused += 1,
            SubmitOutcome::Unknown(_) => counts.unknown += 1,
        }
        let recorded = evidence.records.recorded.get(&transaction);
        if !agree(received, recorded) {
            let (received, recorded) = (describe(received), describe_recorded(recorded));
            violations.push(Violation(format!(
                "outcome differs: audit {transaction}: the auditor received {received}, the coordinators have {recorded}"
            )));
        }
        let committed = [recorded, received.decision()]
            .into_iter()
            .flatten()
            .any(Decision::is_commit);
        let sum = |bank| evidence.sums.get(&bank).and_then(|sums| sums.get(&transaction));
        let before = violations.len();
        for bank in BankName::ALL {
            let has_sum = sum(bank).is_some();
            if has_sum != committed {
                let outcome = recorded.map_or_else(|| describe(received), Decision::to_string);
                let article = if has_sum { "a" } else { "no" };
                violations.push(Violation(format!(
                    "half an audit: the outcome of audit {transaction} is {outcome}, but {bank} has {article} sum for it"
                )));
            }
        }
        let found: u128 = BankName::ALL
            .into_iter()
            .filter_map(sum)
            .map(|&sum| u128::from(sum))
            .sum();
        if committed && violations.len() == before && found != expected {
            violations.push(Violation(format!(
                "wrong audit: audit {transaction} saw {found} cents in total, but there are {expected}"
            )));
        }
        counts.wrong += u64::from(violations.len() > before);
    }
    counts
}
