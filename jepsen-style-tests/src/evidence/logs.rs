//! Evidence from the logs of processes: panics, protocol violations and lost promises.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::path::Path;

use super::{Evidence, LogLine};
use crate::cluster::Member;
use crate::history::Tx;

/// The texts that the standard libraries of Rust and Go print for a panic that a process may survive.
const PANICS: [&str; 2] = ["panicked at", "panic serving"];
/// The messages that coordinators and participants log when they detect a protocol violation.
const ALARMS: [&str; 4] = [
    "protocol violation; nothing was changed",
    "message refused: it violates the protocol",
    // Logged by earlier versions.
    "a rule of the protocol was broken",
    "a message was refused",
];
/// The messages that a participant logs when its database has lost a promise.
const LOST: [&str; 2] = ["has neither the prepared", "the server has lost a promise"];
/// Maximum number of reported lines of each kind and process. A single unexpected line fails the run, and a
/// log may have millions. The first line about each lost promise is reported beyond this limit.
const MAX_LINES: usize = 100;
/// Maximum length of a reported line, in characters.
const WIDTH: usize = 500;

/// A log line as the evidence quotes it.
pub(crate) fn quote(line: &str) -> String {
    line.trim_end().chars().take(WIDTH).collect()
}

/// Collects the panics, alarms and lost promises in a process's log.
pub(super) fn read(evidence: &mut Evidence, member: Member, log: &Path) -> io::Result<()> {
    let mut lines = BufReader::new(File::open(log)?);
    let mut line = Vec::new();
    let (mut panics, mut alarms, mut lost) = (0, 0, 0);
    let mut named = BTreeSet::new();
    // Not necessarily UTF-8: a killed process may have written half a character.
    while lines.read_until(b'\n', &mut line)? > 0 {
        let text = String::from_utf8_lossy(&line);
        let log_line = || LogLine {
            member: member.to_string(),
            line: quote(&text),
        };
        if PANICS.iter().any(|panic| text.contains(panic)) && panics < MAX_LINES {
            panics += 1;
            evidence.panics.push(log_line());
        }
        if ALARMS.iter().any(|alarm| text.contains(alarm)) && alarms < MAX_LINES {
            alarms += 1;
            evidence.alarms.push(log_line());
        }
        if LOST.iter().any(|message| text.contains(message)) {
            let (line, known) = (log_line(), named.len());
            named.extend(Tx::all_in(&line.line));
            // Each transaction's first line is exempt from the limit, because the checker expects a report of
            // every planned loss.
            if lost < MAX_LINES || named.len() > known {
                lost += 1;
                evidence.lost_promises.push(line);
            }
        }
        line.clear();
    }
    evidence.logs_read.insert(member.to_string());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_panics_of_one_process_do_not_hide_another() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        std::fs::write(
            &log,
            "panicked at src/x.rs\na message was refused\n".repeat(2 * MAX_LINES),
        )
        .unwrap();
        let mut evidence = Evidence::default();
        for number in [1, 2] {
            read(&mut evidence, Member::Participant(number), &log).unwrap();
        }
        for lines in [&evidence.panics, &evidence.alarms] {
            let members: Vec<&str> = lines.iter().map(|line| line.member.as_str()).collect();
            assert_eq!(members, [["p1"; MAX_LINES], ["p2"; MAX_LINES]].concat());
        }
    }

    #[test]
    fn every_lost_promise_is_reported_however_long_the_run() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let line = |number| format!("{} transaction=018bcfe5-687b-7fff-bfff-{number:012}\n", LOST[1]);
        let lines: String = (0..3).map(|number| line(number).repeat(MAX_LINES)).collect();
        std::fs::write(&log, lines).unwrap();
        let mut evidence = Evidence::default();
        read(&mut evidence, Member::Participant(1), &log).unwrap();
        let last: Vec<&str> = evidence.lost_promises[MAX_LINES..]
            .iter()
            .map(|lost| lost.line.as_str())
            .collect();
        assert_eq!(last, [line(1).trim_end(), line(2).trim_end()]);
    }

    #[test]
    fn panics_and_alarms_are_found_despite_invalid_utf8() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("p1.log");
        let text = b"serving\n\xff\xfe\nthread 'main' panicked at src/x.rs:1:2:\nno\n\
            ERROR a message was refused transaction=1 violation=Commit for a branch that is aborted";
        std::fs::write(&log, text).unwrap();
        let mut evidence = Evidence::default();
        read(&mut evidence, Member::Participant(1), &log).unwrap();
        let lines = |found: &[LogLine]| found.iter().map(|line| line.line.clone()).collect::<Vec<_>>();
        assert_eq!(
            lines(&evidence.panics),
            ["thread 'main' panicked at src/x.rs:1:2:"]
        );
        assert_eq!(evidence.alarms.len(), 1);
        assert!(evidence.logs_read.contains("p1"));
        assert!(
            read(
                &mut evidence,
                Member::Participant(2),
                &folder.path().join("p2.log")
            )
            .is_err()
        );
        assert!(!evidence.logs_read.contains("p2"));
    }
}
