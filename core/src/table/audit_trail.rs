//! The audit trail: the latest commands of operators.
//!
//! The trail is the set of the newest entries, so adding an entry is idempotent and commutative.

use std::collections::BTreeSet;

use super::{AuditEntry, AuditId, Change};

/// How many commands of each [`CommandOutcome`](super::CommandOutcome) the trail keeps.
pub const AUDIT_TRAIL_LENGTH: usize = 1000;

/// The changes that add an entry to a trail. `known` are its entries with the same outcome.
pub(super) fn add(known: &BTreeSet<AuditId>, entry: &AuditEntry) -> Vec<Change> {
    let id = entry.id();
    let oldest = known.first().filter(|_| known.len() >= AUDIT_TRAIL_LENGTH);
    // Replaying the log must not restore an evicted entry.
    if known.contains(&id) || oldest.is_some_and(|oldest| id < *oldest) {
        return Vec::new();
    }
    let evicted = oldest.map(|oldest| Change::AuditEvicted(*oldest));
    let added = Change::Audited(entry.clone());
    evicted.into_iter().chain([added]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Timestamp;
    use crate::table::{Command, DecisionTable};

    fn entry(time: u64, failure: Option<&str>) -> AuditEntry {
        AuditEntry {
            time: Timestamp::from_unix_ms(time),
            number: 0,
            caller: "operator/alice".to_owned(),
            node: 1,
            command: "RemoveNode node=3".to_owned(),
            failure: failure.map(str::to_owned),
        }
    }

    fn times(table: &DecisionTable) -> Vec<u64> {
        table.audit_trail().map(|entry| entry.time.unix_ms()).collect()
    }

    #[test]
    fn the_newest_entries_of_each_outcome_are_kept_regardless_of_arrival_order() {
        let length = AUDIT_TRAIL_LENGTH as u64;
        let mut table = DecisionTable::new();
        table.apply(&Command::Audit(entry(7, None)));
        // Adds the entries newest first, and every tenth entry twice.
        for time in (0..length + 5).rev() {
            for _ in 0..=u64::from(time % 10 == 0) {
                table.apply(&Command::Audit(entry(time, Some("refused"))));
            }
        }
        let expected: Vec<u64> = std::iter::once(7).chain(5..length + 5).collect();
        assert_eq!(times(&table), expected);
        table.apply(&Command::Audit(entry(length + 5, Some("refused"))));
        let expected: Vec<u64> = std::iter::once(7).chain(6..length + 6).collect();
        assert_eq!(times(&table), expected);
    }
}
