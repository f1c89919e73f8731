//! Formats times, verdicts and lines for the report and the summary.

use crate::checker::Verdict;

/// Nanoseconds in a millisecond.
pub(super) const MS: u64 = 1_000_000;

/// Formats a time since the start of the history, which may be negative: "12.345".
pub(super) fn seconds(ns: impl Into<i128>) -> String {
    format!("{:.3}", ns.into() as f64 / 1e9)
}

pub(super) fn verdict(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Valid => "valid",
        Verdict::Unknown => "unknown",
        Verdict::Invalid => "invalid",
    }
}

/// Joins lines, and escapes the control characters in them. Lines quote the logs and errors of processes,
/// which could otherwise forge a line of the report, or send commands to the reader's terminal.
pub(super) fn join_lines(lines: &[String]) -> String {
    let escape = |line: &String| {
        let mut escaped = String::new();
        for character in line.chars() {
            match character.is_control() {
                true => escaped.extend(character.escape_default()),
                false => escaped.push(character),
            }
        }
        escaped
    };
    lines.iter().map(escape).collect::<Vec<_>>().join("\n")
}
