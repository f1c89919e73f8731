//! Selects the relevant lines of the processes' logs.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader};
use std::path::Path;

use crate::cluster::Member;
use crate::nemesis::InjectedFault;

/// The selected lines of one process's log.
pub(super) struct MemberLog {
    pub(super) member: String,
    pub(super) lines: Vec<Line>,
    /// Number of relevant lines that were omitted because of `MAX_LINES`.
    pub(super) left_out: u64,
    /// The error, if the log cannot be read.
    pub(super) unreadable: Option<String>,
}

/// A log line, or several similar ones.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Line {
    /// Nanoseconds since the start of the history, by the process's clock. May be negative.
    pub(super) at_ns: Option<i128>,
    pub(super) level: Level,
    pub(super) text: String,
    /// Number of similar lines within five seconds, including this one.
    pub(super) times: u64,
}

/// The severity of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Info,
    Warn,
    Error,
}

/// All lines within this time of a fault's start or end are relevant.
const AROUND_NS: i128 = 1_000_000_000;
/// Maximum number of lines for each process and level, so that less severe lines do not crowd out a later
/// panic.
const MAX_LINES: usize = 150;
/// Maximum length of a line, in characters.
const WIDTH: usize = 400;

/// Reads each process's warnings and errors, and all lines around faults.
pub(super) fn read(
    logs: &Path,
    members: impl Iterator<Item = Member>,
    began_unix_ms: Option<u64>,
    faults: &[InjectedFault],
) -> Vec<MemberLog> {
    let of = |member: Member| {
        let file = File::open(logs.join(format!("{member}.log")));
        let read = file.and_then(|file| relevant(BufReader::new(file), began_unix_ms, faults));
        let (lines, left_out, unreadable) = match read {
            Ok((lines, left_out)) => (lines, left_out, None),
            Err(error) => (Vec::new(), 0, Some(error.to_string())),
        };
        MemberLog {
            member: member.to_string(),
            lines,
            left_out,
            unreadable,
        }
    };
    members.map(of).collect()
}

fn relevant(
    mut log: impl io::BufRead,
    began_unix_ms: Option<u64>,
    faults: &[InjectedFault],
) -> io::Result<(Vec<Line>, u64)> {
    let (mut lines, mut left_out): (Vec<Line>, u64) = (Vec::new(), 0);
    // The index of the last line of each kind, so that a hundred failed heartbeats become one line.
    let mut known: BTreeMap<String, usize> = BTreeMap::new();
    let mut counts: BTreeMap<Level, usize> = BTreeMap::new();
    let mut bytes = Vec::new();
    // Not necessarily UTF-8: a killed process may have written half a character.
    while log.read_until(b'\n', &mut bytes)? > 0 {
        let line = parse(&String::from_utf8_lossy(&bytes), began_unix_ms);
        bytes.clear();
        if line.level == Level::Info && !is_near(line.at_ns, faults) {
            continue;
        }
        let shape = shape(&line);
        let same = known
            .get(&shape)
            .copied()
            .filter(|index| is_mergeable(&lines[*index], &line));
        let count = counts.entry(line.level).or_default();
        match same {
            Some(index) => lines[index].times += 1,
            None if *count < MAX_LINES => {
                *count += 1;
                known.insert(shape, lines.len());
                lines.push(line);
            }
            None => left_out += 1,
        }
    }
    Ok((lines, left_out))
}

fn parse(line: &str, began_unix_ms: Option<u64>) -> Line {
    let line = line.trim_end();
    let mut words = line.splitn(2, ' ');
    let time = words.next().and_then(unix_ns);
    let rest = words.next().unwrap_or_default().trim_start();
    let leveled = [
        ("ERROR", Level::Error),
        ("WARN", Level::Warn),
        ("INFO", Level::Info),
        ("DEBUG", Level::Info),
        ("TRACE", Level::Info),
    ]
    .into_iter()
    .find_map(|(name, level)| Some((level, rest.strip_prefix(name)?.trim_start())));
    let (level, text) = match (time, leveled) {
        (Some(_), Some(leveled)) => leveled,
        // Unstructured output, such as a panic message or a backtrace.
        _ => (Level::Error, line),
    };
    let began_ns = began_unix_ms.map(|ms| i128::from(ms) * 1_000_000);
    Line {
        at_ns: time.zip(began_ns).map(|(at, began)| at - began),
        level,
        text: text.chars().take(WIDTH).collect(),
        times: 1,
    }
}

/// The level and the text without hexadecimal digits, by which similar lines are recognised.
fn shape(line: &Line) -> String {
    let letters = line
        .text
        .chars()
        .filter(|character| !character.is_ascii_hexdigit());
    format!("{:?} {}", line.level, letters.collect::<String>())
}

/// Whether a line follows a similar one closely enough to be merged.
fn is_mergeable(known: &Line, line: &Line) -> bool {
    match (known.at_ns, line.at_ns) {
        (Some(known), Some(at)) => at - known < 5 * AROUND_NS,
        _ => false,
    }
}

fn is_near(at_ns: Option<i128>, faults: &[InjectedFault]) -> bool {
    let Some(at) = at_ns else { return true };
    faults.iter().any(|fault| {
        [fault.begun_ns, fault.ended_ns]
            .into_iter()
            .any(|edge_ns| (at - i128::from(edge_ns)).abs() <= AROUND_NS)
    })
}

/// Parses a timestamp such as `2026-11-21T13:29:52.078016Z` to nanoseconds since 1970.
fn unix_ns(text: &str) -> Option<i128> {
    let (date, time) = text.strip_suffix('Z')?.split_once('T')?;
    let mut date = date.splitn(3, '-').map(|part| part.parse::<i128>().ok());
    let (year, month, day) = (date.next()??, date.next()??, date.next()??);
    let (clock, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let mut clock = clock.splitn(3, ':').map(|part| part.parse::<i128>().ok());
    let (hour, minute, second) = (clock.next()??, clock.next()??, clock.next()??);
    let nanos: i128 = format!("{fraction:0<9}").get(..9)?.parse().ok()?;
    if !(1970..10_000).contains(&year) || !(1..=12).contains(&month) {
        return None;
    }
    // Days from 1970 to a date, with years that start in March.
    let (year, month) = if month > 2 {
        (year, month - 3)
    } else {
        (year - 1, month + 9)
    };
    let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1 - 719_468;
    Some((((days * 24 + hour) * 60 + minute) * 60 + second) * 1_000_000_000 + nanos)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_severe_lines_do_not_crowd_out_a_panic() {
        let noise = "2026-11-21T13:29:52Z INFO started\n2026-11-21T13:29:52Z WARN slow\n";
        let log = noise.repeat(MAX_LINES + 1) + "thread 'main' panicked\n";
        let (lines, left_out) = relevant(log.as_bytes(), None, &[]).unwrap();
        assert_eq!(lines.last().unwrap().text, "thread 'main' panicked");
        assert_eq!(left_out, 2);
    }
}
