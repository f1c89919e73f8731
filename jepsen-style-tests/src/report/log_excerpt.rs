//! Selects the relevant lines of a process's log: warnings, errors, and all lines around faults.

use std::collections::BTreeMap;
use std::io::{self, BufRead};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::format::MS;
use crate::nemesis::InjectedFault;

/// All lines within this time of a fault's start or end are relevant.
const NEAR_FAULT_NS: i128 = 1_000_000_000;
/// A line is merged into a similar one that precedes it by less than this time.
const MERGE_NS: i128 = 5_000_000_000;
/// Maximum number of lines for each level, so that less severe lines do not crowd out a later panic.
const MAX_LINES: usize = 150;
/// Maximum length of a line, in characters.
const WIDTH: usize = 400;

/// The relevant lines of one log.
#[derive(Default)]
pub(super) struct LogExcerpt {
    pub(super) lines: Vec<Line>,
    /// Number of relevant lines that were omitted because of `MAX_LINES`.
    pub(super) omitted: u64,
}

/// A log line, or several similar ones.
pub(super) struct Line {
    /// Nanoseconds since the start of the history, by the process's clock. May be negative.
    pub(super) at_ns: Option<i128>,
    /// The line without its timestamp.
    pub(super) text: String,
    /// Number of similar lines that were merged into this one.
    pub(super) repeats: u64,
    level: Level,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Info,
    Warn,
    Error,
}

impl LogExcerpt {
    pub(super) fn read(
        log: impl BufRead,
        began_unix_ms: Option<u64>,
        faults: &[InjectedFault],
    ) -> io::Result<Self> {
        let mut excerpt = Self::default();
        // The index of the last line of each shape, so that a hundred failed heartbeats become one line.
        let mut last_of_shape: BTreeMap<String, usize> = BTreeMap::new();
        let mut counts: BTreeMap<Level, usize> = BTreeMap::new();
        // Not necessarily UTF-8: a killed process may have written half a character.
        for bytes in log.split(b'\n') {
            let line = Line::parse(&String::from_utf8_lossy(&bytes?), began_unix_ms);
            if line.level == Level::Info && !line.is_near(faults) {
                continue;
            }
            let (shape, count) = (line.shape(), counts.entry(line.level).or_default());
            match last_of_shape.get(&shape) {
                Some(&index) if line.closely_follows(&excerpt.lines[index]) => {
                    excerpt.lines[index].repeats += 1
                }
                _ if *count < MAX_LINES => {
                    *count += 1;
                    last_of_shape.insert(shape, excerpt.lines.len());
                    excerpt.lines.push(line);
                }
                _ => excerpt.omitted += 1,
            }
        }
        Ok(excerpt)
    }
}

impl Line {
    /// Parses `2026-11-21T13:29:52.078016Z  WARN text`. Other output, such as a panic, counts as an error.
    fn parse(line: &str, began_unix_ms: Option<u64>) -> Self {
        let (timestamp, rest) = line.split_once(' ').unwrap_or_default();
        let time = OffsetDateTime::parse(timestamp, &Rfc3339).ok();
        let (level, text) = match (time, rest.split_whitespace().next()) {
            (Some(_), Some("TRACE" | "DEBUG" | "INFO")) => (Level::Info, rest),
            (Some(_), Some("WARN")) => (Level::Warn, rest),
            (Some(_), _) => (Level::Error, rest),
            (None, _) => (Level::Error, line),
        };
        let began_ns = began_unix_ms.map(|ms| i128::from(ms) * i128::from(MS));
        Self {
            at_ns: time
                .zip(began_ns)
                .map(|(time, began)| time.unix_timestamp_nanos() - began),
            text: text.trim().chars().take(WIDTH).collect(),
            repeats: 0,
            level,
        }
    }

    /// The text without hexadecimal digits, by which similar lines are recognised.
    fn shape(&self) -> String {
        self.text
            .replace(|character: char| character.is_ascii_hexdigit(), "")
    }

    fn closely_follows(&self, earlier: &Self) -> bool {
        self.at_ns
            .zip(earlier.at_ns)
            .is_some_and(|(at, earlier)| at - earlier < MERGE_NS)
    }

    fn is_near(&self, faults: &[InjectedFault]) -> bool {
        let mut edges = faults.iter().flat_map(|fault| [fault.begun_ns, fault.ended_ns]);
        self.at_ns
            .is_none_or(|at| edges.any(|edge| (at - i128::from(edge)).abs() <= NEAR_FAULT_NS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_severe_lines_do_not_crowd_out_a_panic() {
        let noise = "2026-11-21T13:29:52Z INFO started\n2026-11-21T13:29:52Z WARN slow\n";
        let log = noise.repeat(MAX_LINES + 1) + "thread 'main' panicked\n";
        let excerpt = LogExcerpt::read(log.as_bytes(), None, &[]).unwrap();
        assert_eq!(excerpt.lines.last().unwrap().text, "thread 'main' panicked");
        assert_eq!(excerpt.omitted, 2);
    }
}
