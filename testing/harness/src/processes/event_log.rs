//! An append-only text file in which processes record events for the harness that kills them.
//!
//! A record survives `kill -9` once `append` has returned. The file is never synced.
//!
//! A kill can tear a record, because Linux ends the write of a dying process at a page boundary. Another
//! process may append directly after the fragment, so each record has a start marker, and the reader skips
//! fragments.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

/// The start marker of a record. The released version of `bank-transfer` writes no marker, and reads this `+`
/// as the sign of a timestamp. A fragment directly before a line without a marker is not detected.
const START: char = '+';
const END: char = '\n';

/// A file of one-line records, which several threads and processes may append to.
#[derive(Debug)]
pub struct EventLog(File);

impl EventLog {
    /// Opens the file for appending, and creates it if necessary.
    ///
    /// # Errors
    ///
    /// The error of the operating system.
    pub fn open(path: &Path) -> io::Result<Self> {
        File::options().create(true).append(true).open(path).map(Self)
    }

    /// Appends one record.
    ///
    /// # Errors
    ///
    /// The record contains `+` or a line feed, or the write fails. The reader does not return such a record.
    pub fn append(&self, record: &str) -> io::Result<()> {
        if record.contains([START, END]) {
            let error = format!("the record {record:?} contains {START:?} or {END:?}");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, error));
        }
        let line = format!("{START}{record}{END}");
        // After a short write the whole record is written again, because `write_all` could put the remainder
        // after another writer's record.
        loop {
            match (&self.0).write(line.as_bytes())? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written if written == line.len() => return Ok(()),
                _ => {}
            }
        }
    }

    /// Reads the complete records, in order. Writers may still be running.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn read(path: &Path) -> io::Result<Vec<String>> {
        let bytes = fs::read(path)?;
        // A fragment may end in the middle of a character.
        let text = String::from_utf8_lossy(&bytes);
        let lines = text
            .split_inclusive(END)
            .filter_map(|line| line.strip_suffix(END));
        let records = lines.map(|line| {
            line.rsplit_once(START)
                .map_or(line, |(_fragments, record)| record)
        });
        Ok(records.map(str::to_owned).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_torn_at_any_byte_is_skipped_and_its_neighbours_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events");
        let survivor = EventLog::open(&path).unwrap();
        survivor.append("yes 1").unwrap();
        let intact = fs::metadata(&path).unwrap().len();
        let torn = "yes Zürich";
        for kept in 0..=torn.len() as u64 + 1 {
            let victim = EventLog::open(&path).unwrap();
            victim.0.set_len(intact).unwrap();
            victim.append(torn).unwrap();
            victim.0.set_len(intact + kept).unwrap();
            assert_eq!(EventLog::read(&path).unwrap(), ["yes 1"], "{kept} bytes kept");
            survivor.append("yes 2").unwrap();
            assert_eq!(
                EventLog::read(&path).unwrap(),
                ["yes 1", "yes 2"],
                "{kept} bytes kept"
            );
        }
    }

    #[test]
    fn lines_without_a_start_marker_are_records() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("events");
        fs::write(&path, "100 one\n").unwrap();
        EventLog::open(&path).unwrap().append("150 two").unwrap();
        assert_eq!(EventLog::read(&path).unwrap(), ["100 one", "150 two"]);
    }

    #[test]
    fn a_record_with_a_delimiter_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let log = EventLog::open(&folder.path().join("events")).unwrap();
        for record in ["1+1", "two\nlines"] {
            assert_eq!(
                log.append(record).unwrap_err().kind(),
                io::ErrorKind::InvalidInput
            );
        }
    }
}
