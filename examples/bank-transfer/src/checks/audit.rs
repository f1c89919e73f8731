//! The audit at the end of a run.
//!
//! Compares independent sources: the outcomes that the initiator received, the coordinators' decisions, and
//! the banks' promises, ledgers and balances. Does no IO, so that tests can plant any violation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use unanimo_core::{AbortReason, Decision, TransactionId};

use super::audit_evidence::{agree, describe, describe_recorded, total};
use super::sums::audit_sums;
pub use crate::checks::audit_evidence::Evidence;
pub use crate::checks::sums::AuditCounts;
pub use crate::checks::violation::{TransferReference, Violation};
use crate::operation::operations;
use crate::workload::load::{SubmitOutcome, SubmittedTransfer};
use crate::{AccountId, BankName, Operation, Transfer};

/// A branch that is prepared within this time of the transaction's start counts as timely: the voting timeout
/// is at least 10 seconds, so its vote arrives in time unless a disk stalls. If a branch is prepared later, a
/// `DeadlinePassed` abort is not a violation, because a bank whose database was down may prepare just before
/// the deadline.
const TIMELY_PREPARE: Duration = Duration::from_secs(5);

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
    let mut violations = Vec::new();
    for submitted in &evidence.submitted {
        audit_transfer(evidence, submitted, &mut violations);
    }
    let aborted_fully_prepared = audit_promises(evidence, &mut violations);
    let audits = audit_sums(evidence, &mut violations);
    audit_unrequested(evidence, &mut violations);
    audit_accounts(evidence, &mut violations);
    for (&bank, &count) in &evidence.refused_messages {
        if count > 0 {
            violations.push(Violation::RefusedMessages { bank, count });
        }
    }
    for (&bank, repeated) in &evidence.repeated {
        let repeated = repeated.iter().copied();
        violations.extend(repeated.map(|transaction| Violation::AppliedTwice { bank, transaction }));
    }
    for (&bank, &count) in &evidence.left_prepared {
        if count > 0 {
            violations.push(Violation::LeftPrepared { bank, count });
        }
    }
    let (total_before, total_after) = (total(&evidence.opening), total(&evidence.closing));
    if total_after > total_before {
        violations.push(Violation::MoneyCreated {
            cents: total_after - total_before,
        });
    }
    if total_after < total_before {
        violations.push(Violation::MoneyDestroyed {
            cents: total_before - total_after,
        });
    }
    Audit {
        violations,
        total_before,
        total_after,
        aborted_fully_prepared,
        left_prepared: evidence.left_prepared.values().sum(),
        audits,
    }
}

/// Checks one transfer: the coordinators' decision has to match the reported outcome, and the ledgers have to
/// match the decision.
fn audit_transfer(evidence: &Evidence, submitted: &SubmittedTransfer, violations: &mut Vec<Violation>) {
    let SubmittedTransfer {
        transfer,
        transaction,
        received,
    } = submitted;
    let culprit = || TransferReference {
        row: transfer.row,
        key: transfer.key.clone(),
        transaction: *transaction,
    };
    let recorded = evidence.recorded.get(transaction);
    if !agree(received, recorded) {
        violations.push(Violation::OutcomeDiffers {
            culprit: culprit(),
            received: describe(received),
            recorded: describe_recorded(recorded),
        });
    }
    // If either the initiator or the coordinators report a commit, the ledgers must contain its effects.
    let committed =
        recorded.is_some_and(Decision::is_commit) || *received == SubmitOutcome::Decided(Decision::Commit);
    if committed {
        audit_committed(evidence, transfer, *transaction, &culprit, violations);
    } else {
        for (&bank, ledger) in &evidence.ledgers {
            if ledger.contains_key(transaction) {
                let outcome = recorded.map_or_else(|| describe(received), Decision::to_string);
                violations.push(Violation::EffectWithoutCommit {
                    culprit: culprit(),
                    bank,
                    outcome,
                });
            }
        }
    }
}

fn audit_committed(
    evidence: &Evidence,
    transfer: &Transfer,
    transaction: TransactionId,
    culprit: &dyn Fn() -> TransferReference,
    violations: &mut Vec<Violation>,
) {
    let expected: BTreeMap<BankName, Operation> = operations(transfer.from, transfer.to, transfer.amount)
        .into_iter()
        .collect();
    let done = |bank: BankName| {
        evidence
            .ledgers
            .get(&bank)
            .and_then(|ledger| ledger.get(&transaction))
            .copied()
    };
    let missing: Vec<BankName> = expected
        .keys()
        .copied()
        .filter(|&bank| done(bank).is_none())
        .collect();
    match missing.as_slice() {
        [] => {}
        all if all.len() == expected.len() => violations.push(Violation::NotApplied { culprit: culprit() }),
        some => violations.extend(some.iter().map(|&missing| Violation::HalfCommitted {
            culprit: culprit(),
            missing,
        })),
    }
    for bank in BankName::ALL {
        let expected = expected.get(&bank).copied();
        if let Some(found) = done(bank).filter(|found| Some(*found) != expected) {
            violations.push(Violation::WrongEffect {
                culprit: culprit(),
                bank,
                expected,
                found,
            });
        }
    }
}

/// Checks that no transaction was aborted after every member had prepared in time. Returns the number of
/// violations.
fn audit_promises(evidence: &Evidence, violations: &mut Vec<Violation>) -> u64 {
    let transfers = evidence.submitted.iter().map(|submitted| {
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
        let abort = [evidence.recorded.get(&transaction), received.decision()]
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
            violations.push(Violation::AbortedFullyPrepared {
                transaction,
                outcome: abort.to_string(),
            });
        }
    }
    found
}

/// Checks that every ledger entry belongs to a submitted transaction.
fn audit_unrequested(evidence: &Evidence, violations: &mut Vec<Violation>) {
    let asked: BTreeSet<TransactionId> = evidence
        .submitted
        .iter()
        .map(|submitted| submitted.transaction)
        .collect();
    for (&bank, ledger) in &evidence.ledgers {
        for (&transaction, &found) in ledger {
            if !asked.contains(&transaction) {
                violations.push(Violation::UnrequestedEffect {
                    bank,
                    transaction,
                    found,
                });
            }
        }
    }
}

/// Checks every balance against the opening balance and the ledger. No other check shows whether an entry was
/// applied exactly once.
fn audit_accounts(evidence: &Evidence, violations: &mut Vec<Violation>) {
    let mut expected: BTreeMap<AccountId, i128> = evidence
        .opening
        .iter()
        .map(|(&account, balance)| (account, i128::from(balance.get())))
        .collect();
    for operation in evidence.ledgers.values().flat_map(BTreeMap::values) {
        let amount = i128::from(operation.amount().get());
        if let Some(account) = operation.debited() {
            *expected.entry(account).or_default() -= amount;
        }
        if let Some(account) = operation.credited() {
            *expected.entry(account).or_default() += amount;
        }
    }
    let accounts: BTreeSet<AccountId> = evidence
        .opening
        .keys()
        .chain(evidence.closing.keys())
        .copied()
        .collect();
    for &account in &accounts {
        if evidence.opening.contains_key(&account) != evidence.closing.contains_key(&account) {
            let appeared = evidence.closing.contains_key(&account);
            violations.push(Violation::AccountsDiffer { account, appeared });
        }
    }
    for account in accounts
        .iter()
        .chain(expected.keys())
        .copied()
        .collect::<BTreeSet<_>>()
    {
        let expected = expected.get(&account).copied().unwrap_or_default();
        let actual = evidence
            .closing
            .get(&account)
            .map_or(0, |balance| i128::from(balance.get()));
        if actual != expected {
            violations.push(Violation::BalanceDiffers {
                account,
                expected,
                actual,
            });
        }
    }
}
