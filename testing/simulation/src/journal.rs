//! A participant's journal on a disk that loses unsynced records in a crash.

use std::collections::VecDeque;

use unanimo_core::{Position, Record};

/// The records, oldest first. Positions start at 1, and do not change when old records are released.
#[derive(Clone, Debug, Default)]
pub(crate) struct Journal {
    records: VecDeque<Record>,
    /// Number of released records.
    released: u64,
    /// The last position known to be durable.
    durable: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CrashResult {
    /// Unsynced records that survived.
    pub(crate) kept: u64,
    pub(crate) lost: u64,
}

impl Journal {
    pub(crate) fn append(&mut self, record: Record) -> Position {
        self.records.push_back(record);
        Position(self.end())
    }

    /// The position of the last record, durable or not.
    pub(crate) fn end(&self) -> u64 {
        self.released + self.records.len() as u64
    }

    pub(crate) const fn durable(&self) -> u64 {
        self.durable
    }

    /// Records a successful sync up to this position.
    pub(crate) fn note_synced(&mut self, upto: u64) {
        self.durable = self.durable.max(upto);
    }

    /// The records with their positions.
    pub(crate) fn records(&self) -> impl Iterator<Item = (Position, &Record)> {
        let first = self.released + 1;
        let numbered = self.records.iter().enumerate();
        numbered.map(move |(offset, record)| (Position(first + offset as u64), record))
    }

    pub(crate) fn record_at(&self, position: u64) -> Option<&Record> {
        let offset = position.checked_sub(self.released + 1)?;
        self.records.get(offset as usize)
    }

    /// Drops unsynced records, except `keep` thousandths of them.
    pub(crate) fn crash(&mut self, keep: u64) -> CrashResult {
        let tail = self.end() - self.durable;
        let kept = tail * keep / 1000;
        let lost = tail - kept;
        self.records
            .truncate((self.durable + kept - self.released) as usize);
        self.durable = self.end();
        CrashResult { kept, lost }
    }

    /// Releases the records before this position.
    pub(crate) fn release_before(&mut self, position: u64) {
        while self.released + 1 < position && self.released < self.durable {
            self.records.pop_front();
            self.released += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use unanimo_core::Generation;

    fn record(n: u32) -> Record {
        Record::Registered {
            generation: Generation::of_start(n, 0),
            identity: None,
        }
    }

    fn journal(records: u32, durable: u64) -> Journal {
        let mut journal = Journal::default();
        for n in 1..=records {
            assert_eq!(journal.append(record(n)), Position(u64::from(n)));
        }
        journal.note_synced(durable);
        journal
    }

    #[test]
    fn a_crash_keeps_all_synced_and_some_unsynced_records() {
        for (keep, kept) in [(0, 0), (500, 2), (1000, 4)] {
            let mut journal = journal(7, 3);
            let lost = 4 - kept;
            assert_eq!(journal.crash(keep), CrashResult { kept, lost });
            assert_eq!(journal.end(), 3 + kept);
            assert_eq!(journal.durable(), 3 + kept);
        }
    }

    #[test]
    fn positions_continue_after_released_records() {
        let mut journal = journal(7, 5);
        journal.release_before(4);
        assert_eq!(journal.records().next(), Some((Position(4), &record(4))));
        assert_eq!(journal.record_at(7), Some(&record(7)));
        assert_eq!(journal.record_at(3), None);
        // Unsynced records are never released.
        journal.release_before(100);
        assert_eq!(journal.append(record(8)), Position(8));
        assert_eq!(journal.record_at(6), Some(&record(6)));
    }
}
