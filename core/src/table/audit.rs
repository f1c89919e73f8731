//! The audit trail: the latest commands of operators, with their callers and results.
//!
//! The trail is the set of the newest entries, so adding an entry is idempotent and commutative.

use std::collections::BTreeSet;

use super::Change;
use crate::{Timestamp, is_interpreted};

/// Maximum sizes of the texts in an entry, in bytes. The whole trail fits into one message.
const CALLER_BYTES: usize = 128;
const COMMAND_BYTES: usize = 384;
const FAILURE_BYTES: usize = 768;

/// The outcome of a command. The trail has a quota per outcome, so refused commands cannot evict successful
/// ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum CommandOutcome {
    /// The command succeeded.
    Done,
    /// The command was refused, or its result is unknown.
    Failed,
}

/// Identifies an entry. Ids sort in the order of the trail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AuditId {
    /// The outcome of the command.
    pub outcome: CommandOutcome,
    /// The time of the entry.
    pub time: Timestamp,
    /// Distinguishes entries of the same time.
    pub number: u64,
}

/// A command of an operator.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AuditEntry {
    /// When it was recorded, by the clocks of a majority of the nodes.
    pub time: Timestamp,
    /// Distinguishes entries of the same time.
    pub number: u64,
    /// The role in the caller's certificate, or `plain text`.
    pub caller: String,
    /// The node that received the command.
    pub node: u64,
    /// The command with its arguments.
    pub command: String,
    /// Why the command was refused, or why its result is unknown. None if it succeeded.
    pub failure: Option<String>,
}

impl AuditEntry {
    /// Truncates the texts of this entry, and keeps each on one line.
    #[must_use]
    pub fn bounded(self) -> Self {
        Self {
            caller: sanitize(&self.caller, CALLER_BYTES),
            command: sanitize(&self.command, COMMAND_BYTES),
            failure: self.failure.map(|failure| sanitize(&failure, FAILURE_BYTES)),
            ..self
        }
    }

    /// The outcome of the command.
    pub fn outcome(&self) -> CommandOutcome {
        match self.failure {
            None => CommandOutcome::Done,
            Some(_) => CommandOutcome::Failed,
        }
    }

    /// The id of this entry.
    pub fn id(&self) -> AuditId {
        AuditId {
            outcome: self.outcome(),
            time: self.time,
            number: self.number,
        }
    }
}

/// Prevents log injection: arguments come from callers, who must not be able to forge lines in a log or on a
/// terminal.
fn sanitize(text: &str, limit: usize) -> String {
    const CUT: char = '…';
    let mut kept = String::new();
    for character in text.chars() {
        if kept.len() + character.len_utf8() + CUT.len_utf8() > limit {
            kept.push(CUT);
            break;
        }
        kept.push(if is_interpreted(character) { ' ' } else { character });
    }
    kept
}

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
    use crate::table::AUDIT_TRAIL_LENGTH;
    use crate::table::{Command, DecisionTable};

    #[test]
    fn texts_are_short_and_on_one_line() {
        for (text, limit, kept) in [
            ("", 4, ""),
            ("abc", 6, "abc"),
            ("abcdef", 6, "abc…"),
            ("ääää", 7, "ää…"),
            ("a\n\u{1b}[31mb", 64, "a  [31mb"),
        ] {
            assert_eq!(sanitize(text, limit), kept, "{text:?}");
        }
        let long = "x".repeat(5000);
        let bounded = AuditEntry {
            caller: long.clone(),
            command: long.clone(),
            failure: Some(long),
            time: Timestamp::default(),
            number: 0,
            node: 1,
        }
        .bounded();
        assert_eq!(bounded.clone().bounded(), bounded);
        let bytes = bounded.caller.len() + bounded.command.len() + bounded.failure.unwrap().len();
        assert!(bytes * 2 * AUDIT_TRAIL_LENGTH < 3 * 1024 * 1024, "{bytes}");
    }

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
