//! The names of a journal's files.

use std::cmp::Reverse;
use std::collections::BTreeMap;

const EXTENSION: &str = ".segment";
const TEMPORARY_EXTENSION: &str = ".segment.new";

#[derive(Clone, Debug)]
pub(crate) struct FileNames {
    prefix: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Segment(u64),
    /// A segment whose creation was not completed.
    Temporary,
    /// Has the extension of a segment, but is not a valid segment name of this journal.
    Foreign,
    /// Not a file of any journal.
    Other,
}

impl FileNames {
    pub(crate) fn new(journal: &str) -> FileNames {
        FileNames {
            prefix: journal.replace(' ', "-"),
        }
    }

    /// Derives the names from the files of an unknown journal. The most frequent prefix wins, and in a tie
    /// the shortest, because a copy usually has a longer name than its original. The prefix is empty if no
    /// file has the name of a segment.
    pub(crate) fn guess(files: &[String]) -> FileNames {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for prefix in files.iter().filter_map(|file| prefix_of(file)) {
            *counts.entry(prefix).or_default() += 1;
        }
        let best = counts
            .into_iter()
            .min_by_key(|(prefix, count)| (Reverse(*count), prefix.len()));
        FileNames {
            prefix: best.map_or("", |(prefix, _)| prefix).to_string(),
        }
    }

    pub(crate) fn segment(&self, number: u64) -> String {
        format!("{}-{number:016x}{EXTENSION}", self.prefix)
    }

    pub(crate) fn temporary(&self, number: u64) -> String {
        format!("{}-{number:016x}{TEMPORARY_EXTENSION}", self.prefix)
    }

    pub(crate) fn read(&self, file: &str) -> FileKind {
        let number = |stem: &str| {
            stem.strip_prefix(&self.prefix)?
                .strip_prefix('-')
                .and_then(parse_number)
        };
        if let Some(stem) = file.strip_suffix(TEMPORARY_EXTENSION) {
            return number(stem).map_or(FileKind::Foreign, |_| FileKind::Temporary);
        }
        if let Some(stem) = file.strip_suffix(EXTENSION) {
            return number(stem).map_or(FileKind::Foreign, FileKind::Segment);
        }
        FileKind::Other
    }
}

fn prefix_of(file: &str) -> Option<&str> {
    let stem = file
        .strip_suffix(EXTENSION)
        .or_else(|| file.strip_suffix(TEMPORARY_EXTENSION))?;
    let (prefix, number) = stem.rsplit_once('-')?;
    parse_number(number).map(|_| prefix)
}

fn parse_number(digits: &str) -> Option<u64> {
    let strict = digits.len() == 16
        && digits
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(digits, 16)
        .ok()
        .filter(|number| strict && *number > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_strictly() {
        let names = FileNames::new("raft log");
        assert_eq!(names.segment(10), "raft-log-000000000000000a.segment");
        assert_eq!(names.read(&names.segment(10)), FileKind::Segment(10));
        assert_eq!(names.read(&names.temporary(10)), FileKind::Temporary);
        for foreign in [
            "raft-log-000000000000000A.segment",
            "raft-log-a.segment",
            "raft-log-0000000000000000.segment",
            "participant-journal-000000000000000a.segment",
            "copy of raft-log-000000000000000a.segment",
        ] {
            assert_eq!(names.read(foreign), FileKind::Foreign, "{foreign}");
        }
        assert_eq!(names.read("lock"), FileKind::Other);
    }
}
