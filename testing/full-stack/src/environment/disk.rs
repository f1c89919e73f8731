//! A simulated disk with checks: it tracks which transactions are durable, keeps deleted files, and reports
//! processes that continue after an error.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use unanimo_core::TransactionId;
use unanimo_journal::{Disk, DiskFile, SimulatedDisk};

use super::clock::EPOCH;
use super::failure::Failure;

/// A disk. A clone is another handle.
#[derive(Clone)]
pub(crate) struct WatchedDisk {
    pub(crate) disk: SimulatedDisk,
    pub(crate) failure: Failure,
    seen: Arc<Mutex<Observations>>,
}

#[derive(Default)]
struct Observations {
    /// Stable file numbers, which survive renames.
    names: BTreeMap<String, u64>,
    files: u64,
    /// Transactions with unsynced data, by file.
    unsynced: BTreeMap<u64, BTreeSet<TransactionId>>,
    /// Transactions for which any data has become durable, even if its file was deleted later.
    durable: BTreeSet<TransactionId>,
    /// Deleted files with their content.
    removed: BTreeMap<String, Vec<u8>>,
}

impl WatchedDisk {
    pub(crate) fn new(failure: Failure) -> Self {
        Self {
            disk: SimulatedDisk::new(),
            failure,
            seen: Arc::default(),
        }
    }

    /// Whether data of this transaction is durable.
    pub(crate) fn has_durable(&self, transaction: TransactionId) -> bool {
        self.lock().durable.contains(&transaction)
    }

    /// Rescans the disk after a power loss: all remaining data counts as durable.
    pub(crate) fn rescan(&self) {
        let mut seen = self.lock();
        seen.names.clear();
        seen.unsynced.clear();
        for name in self.disk.list().unwrap_or_default() {
            let contents = self.disk.contents(&name).unwrap_or_default();
            seen.durable.extend(transactions_in(&contents));
        }
    }

    /// A copy of this disk that also has the deleted files whose names sort before those of all current
    /// files.
    pub(crate) fn with_deleted_files(&self) -> SimulatedDisk {
        let whole = SimulatedDisk::new();
        let present = self.disk.list().unwrap_or_default();
        for (name, contents) in &self.lock().removed {
            if present.iter().all(|present| name < present) {
                whole.put(name, contents);
            }
        }
        for name in present {
            whole.put(&name, &self.disk.contents(&name).unwrap_or_default());
        }
        whole
    }

    fn watch_file(&self, name: &str, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let mut seen = self.lock();
        let number = match seen.names.get(name) {
            Some(number) => *number,
            None => {
                seen.files += 1;
                let number = seen.files;
                seen.names.insert(name.to_owned(), number);
                number
            }
        };
        Arc::new(WatchedFile {
            disk: self.clone(),
            number,
            file,
        })
    }

    /// Records an injected error. A successful call after such an error is a violation.
    fn note<T>(&self, what: &str, result: io::Result<T>) -> io::Result<T> {
        match &result {
            Ok(_) => self.failure.check_untouched(what),
            Err(error) if error.raw_os_error() == Some(SimulatedDisk::EIO) => self.failure.record_error(),
            // Other errors are not injected storage failures: the power is off, or a file is missing or
            // already exists.
            Err(_) => {}
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock()
    }
}

impl Disk for WatchedDisk {
    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.note("creates a file", self.disk.create(name))?;
        self.lock().names.remove(name);
        Ok(self.watch_file(name, file))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.watch_file(name, self.disk.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.note("renames a file", self.disk.rename(from, to))?;
        let mut seen = self.lock();
        if let Some(number) = seen.names.remove(from) {
            seen.names.insert(to.to_owned(), number);
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let contents = self.disk.contents(name);
        self.disk.remove(name)?;
        let mut seen = self.lock();
        seen.names.remove(name);
        seen.removed
            .extend(contents.map(|contents| (name.to_owned(), contents)));
        Ok(())
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.note("syncs the directory", self.disk.sync_directory())
    }
}

struct WatchedFile {
    disk: WatchedDisk,
    number: u64,
    file: Arc<dyn DiskFile>,
}

impl WatchedFile {
    fn record_sync(&self, result: io::Result<()>) -> io::Result<()> {
        self.disk.note("syncs a file", result)?;
        let mut seen = self.disk.lock();
        let durable = seen.unsynced.remove(&self.number).unwrap_or_default();
        seen.durable.extend(durable);
        Ok(())
    }
}

impl DiskFile for WatchedFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.note("writes", self.file.write_at(bytes, offset))?;
        let mut written = transactions_in(bytes).peekable();
        if written.peek().is_some() {
            let mut seen = self.disk.lock();
            seen.unsynced.entry(self.number).or_default().extend(written);
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        self.record_sync(self.file.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        self.record_sync(self.file.sync_all())
    }
}

/// Length of a transaction id, whose first six bytes are its timestamp, big-endian.
const ID_BYTES: usize = 16;
const BLOCK_BYTES: usize = 4096;

/// All transactions of this run whose ids occur in these bytes.
fn transactions_in(bytes: &[u8]) -> impl Iterator<Item = TransactionId> {
    // The first three bytes of a timestamp change only every few hours, so all ids of a run share them.
    let milliseconds = (EPOCH.as_millis() as u64).to_be_bytes();
    let common = [milliseconds[2], milliseconds[3], milliseconds[4]];
    // Fast path: most of a preallocated file is zeros.
    let blocks = bytes.chunks(BLOCK_BYTES).enumerate();
    let written = blocks.filter(|(_, block)| block.iter().fold(0, |all, byte| all | byte) != 0);
    let offsets = written.flat_map(|(block, content)| {
        let from = block * BLOCK_BYTES;
        from..from + content.len()
    });
    offsets.filter_map(move |from| {
        let id = bytes.get(from..from + ID_BYTES)?;
        if id[..common.len()] != common {
            return None;
        }
        TransactionId::from_u128(u128::from_be_bytes(id.try_into().ok()?)).ok()
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use unanimo_core::Timestamp;
    use unanimo_journal::UnsyncedLoss;

    use super::*;
    use crate::environment::failure::Part;
    use crate::notes::Notes;

    fn tx(number: u128) -> TransactionId {
        let late = EPOCH + Duration::from_secs(300);
        TransactionId::new(Timestamp::from_unix_ms(late.as_millis() as u64), number)
    }

    fn bytes(number: u128) -> Vec<u8> {
        let id = tx(number).as_u128().to_be_bytes();
        [vec![0; 5000], id.to_vec(), vec![7; 3]].concat()
    }

    fn disk() -> (WatchedDisk, Notes) {
        let notes = Notes::new(false);
        let failure = Failure::new(&notes, &"p1".into(), Part::Journal);
        (WatchedDisk::new(failure), notes)
    }

    #[test]
    fn a_transaction_is_durable_when_its_data_is_synced() {
        let (disk, _) = disk();
        let file = disk.create("a").unwrap();
        file.write_at(&bytes(1), 0).unwrap();
        assert!(!disk.has_durable(tx(1)));
        disk.rename("a", "b").unwrap();
        disk.open("b").unwrap().sync_data().unwrap();
        assert!(disk.has_durable(tx(1)));
        assert!(!disk.has_durable(tx(2)));
    }

    #[test]
    fn only_data_that_survives_a_power_loss_is_durable() {
        let (disk, _) = disk();
        let file = disk.create("a").unwrap();
        disk.sync_directory().unwrap();
        file.write_at(&bytes(1), 0).unwrap();
        file.sync_all().unwrap();
        file.write_at(&bytes(2), 6000).unwrap();
        disk.disk.crash_losing_everything();
        disk.rescan();
        assert!(disk.has_durable(tx(1)));
        assert!(!disk.has_durable(tx(2)));
    }

    #[test]
    fn a_write_or_sync_after_a_failed_sync_is_a_violation() {
        for use_file in [
            |file: &dyn DiskFile| file.sync_data().unwrap(),
            |file: &dyn DiskFile| file.write_at(&[1], 0).unwrap(),
        ] {
            let (disk, notes) = disk();
            let file = disk.create("a").unwrap();
            disk.disk.fail_nth_sync(1, UnsyncedLoss::Data);
            assert!(file.sync_data().is_err());
            assert_eq!(notes.violations(), []);
            assert!(disk.failure.since().is_some());
            use_file(&*file);
            assert_eq!(notes.violations()[0].kind, "active_after_a_failure");
        }
    }

    #[test]
    fn deleted_files_are_kept_if_they_precede_the_others() {
        let (disk, _) = disk();
        for name in ["1", "2", "3"] {
            disk.create(name).unwrap().write_at(name.as_bytes(), 0).unwrap();
        }
        disk.remove("1").unwrap();
        disk.remove("3").unwrap();
        let whole = disk.with_deleted_files();
        assert_eq!(whole.list().unwrap(), ["1", "2"]);
        assert_eq!(whole.contents("1").unwrap(), b"1");
    }

    /// The first bytes of ids are the same for half an hour, longer than any run.
    #[test]
    fn all_ids_of_a_run_have_the_same_first_bytes() {
        let first = |after: u64| (EPOCH.as_millis() as u64 + after).to_be_bytes()[2..5].to_vec();
        assert_eq!(first(0), first(1_800_000));
    }
}
