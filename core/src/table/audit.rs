//! Entries of the audit trail: commands of operators, with their callers and results.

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::AUDIT_TRAIL_LENGTH;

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
}
