//! Checks the sums that audit transactions read while the transfers ran.

use unanimo_core::Decision;

use super::audit_evidence::{Evidence, agree, describe, describe_recorded, total};
use super::violation::Violation;
use crate::BankName;
use crate::workload::auditor::SubmittedAudit;
use crate::workload::load::SubmitOutcome;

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
    let expected = total(&evidence.opening);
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
        let recorded = evidence.recorded.get(&transaction);
        if !agree(received, recorded) {
            violations.push(Violation::AuditOutcomeDiffers {
                transaction,
                received: describe(received),
                recorded: describe_recorded(recorded),
            });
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
                violations.push(Violation::HalfAudit {
                    transaction,
                    outcome: recorded.map_or_else(|| describe(received), Decision::to_string),
                    bank,
                    has_sum,
                });
            }
        }
        let found: u128 = BankName::ALL
            .into_iter()
            .filter_map(sum)
            .map(|&sum| u128::from(sum))
            .sum();
        if committed && violations.len() == before && found != expected {
            violations.push(Violation::WrongAudit {
                transaction,
                found,
                expected,
            });
        }
        counts.wrong += u64::from(violations.len() > before);
    }
    counts
}
