//! Checks the sums that audit transactions read while the transfers ran.

use reference_bank::BankName;
use reference_bank::audit::{Violation, agree, describe, describe_recorded, total};
use reference_bank::audit_locks::SubmittedAudit;
use reference_bank::transfer::SubmitOutcome;
use unanimo_core::Decision;

use crate::checks::Evidence;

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
pub(crate) fn audit_sums(evidence: &Evidence, violations: &mut Vec<Violation>) -> AuditCounts {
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
