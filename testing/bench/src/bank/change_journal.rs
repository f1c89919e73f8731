//! Write-ahead log of a bank's changes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;
use unanimo_core::TransactionId;
use unanimo_journal::{Disk, Journal, JournalFailure, OpenError, Options, Sequence, Writer};
use unanimo_table::Checkpointer;

use super::books::Books;
use super::change::BYTES as CHANGE_BYTES;
use super::{BankError, Change};

/// Changes between checkpoints: enough that most accounts change more than once, and few enough that recovery
/// reads little. The memtable holds up to about 1.5 times as many.
const CHANGES_PER_CHECKPOINT: u64 = 65_536;

/// A change takes 28 bytes in a batched record and 64 in a record of its own, so a segment holds at least one
/// checkpoint's changes.
const SEGMENT_BYTES: u64 = 8 * 1024 * 1024;

const ID_BYTES: usize = 16;
const ENTRY_BYTES: usize = ID_BYTES + CHANGE_BYTES;

/// Maximum changes in one record.
const MAX_CHANGES_PER_RECORD: usize = 1024;

/// Makes changes durable with a small sequential write; the table receives them in batches. Clones share
/// their state.
///
/// Records hold ids and changes. Replay skips a change that is already in the table. So a change may be in
/// both the journal and the table, and concurrent changes may be recorded in any order.
#[derive(Clone)]
pub(super) struct ChangeJournal {
    journal: Journal,
    checkpointer: Checkpointer,
    /// Number of changes since the start.
    recorded: Arc<AtomicU64>,
    written: Arc<DurableRecords>,
}

/// Callbacks of durable records. One task runs them in batches, because each would wake another thread if the
/// journal's thread ran it.
#[derive(Default)]
struct DurableRecords {
    pending: Mutex<Vec<(Callback, Result<(), JournalFailure>)>>,
    wakeup: Notify,
}

type Callback = Box<dyn FnOnce(Result<(), JournalFailure>) + Send>;

impl ChangeJournal {
    /// Opens the journal on this disk and replays the changes that the books lack. Blocks. `checkpointer` has
    /// to belong to the books' table.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        books: &Books,
        checkpointer: Checkpointer,
    ) -> Result<(Self, Writer), OpenError> {
        let mut options = Options::new("bank changes");
        options.segment_bytes = SEGMENT_BYTES;
        options.max_record_bytes = (MAX_CHANGES_PER_RECORD * ENTRY_BYTES) as u32;
        options.reads_back = false;
        let (journal, writer) = Journal::open(disk, options, &mut |_, record| {
            for (id, change) in decode(record)? {
                books.apply_change(id, change)?;
            }
            Ok(())
        })?;
        let written = Arc::new(DurableRecords::default());
        let notified = Arc::clone(&written);
        journal.on_durable(move || notified.wakeup.notify_one());
        let changes = Self {
            journal,
            checkpointer,
            recorded: Arc::default(),
            written,
        };
        Ok((changes, writer))
    }

    /// Appends changes to the journal, and calls `durable` when they are on disk. The changes must already be
    /// in the books, at least in the memtable. A change that is recorded twice is applied once.
    pub(super) fn record(
        &self,
        changes: &[(TransactionId, Change)],
        durable: impl FnOnce(Result<(), JournalFailure>) + Send + 'static,
    ) -> Result<(), BankError> {
        let (records, last) = changes
            .split_at(changes.len().saturating_sub(1) / MAX_CHANGES_PER_RECORD * MAX_CHANGES_PER_RECORD);
        for record in records.chunks(MAX_CHANGES_PER_RECORD) {
            self.journal.append_lazily(encode(record))?;
        }
        let written = Arc::clone(&self.written);
        let durable = move |result| written.add(Box::new(durable), result);
        // The journal writes in order, so this record becomes durable after all earlier ones.
        let sequence = self.journal.append(encode(last), durable)?;
        let count = changes.len() as u64;
        let before = self.recorded.fetch_add(count, Ordering::Relaxed);
        if before / CHANGES_PER_CHECKPOINT < (before + count) / CHANGES_PER_CHECKPOINT {
            self.release_after_checkpoint(sequence);
        }
        Ok(())
    }

    /// Runs the callbacks of durable records. Has to keep running for the lifetime of the bank.
    pub(super) async fn run_callbacks(self) {
        loop {
            self.written.wakeup.notified().await;
            self.written.run_callbacks();
        }
    }

    /// Releases the journal's records up to `last` after the next checkpoint. Their changes are already in
    /// the memtable, so that checkpoint makes them durable.
    fn release_after_checkpoint(&self, last: Sequence) {
        let journal = self.journal.clone();
        self.checkpointer.durable_soon(move |written| match written {
            Ok(()) => journal.release_before(last.next()),
            // Logging is enough, because the table returns the same error for the next change.
            Err(error) => {
                tracing::error!(%error, "checkpoint of the accounts failed; further changes are refused")
            }
        });
    }
}

impl DurableRecords {
    fn add(&self, callback: Callback, result: Result<(), JournalFailure>) {
        let failed = result.is_err();
        self.lock().push((callback, result));
        // After a failed write no record becomes durable, so `on_durable` does not wake the callback task.
        if failed {
            self.wakeup.notify_one();
        }
    }

    fn run_callbacks(&self) {
        let pending = std::mem::take(&mut *self.lock());
        for (callback, result) in pending {
            callback(result);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Callback, Result<(), JournalFailure>)>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn encode(changes: &[(TransactionId, Change)]) -> Bytes {
    let mut record = Vec::with_capacity(changes.len() * ENTRY_BYTES);
    for (id, change) in changes {
        record.extend_from_slice(&id.as_u128().to_be_bytes());
        record.extend_from_slice(&change.encode());
    }
    record.into()
}

fn decode(record: &[u8]) -> Result<Vec<(TransactionId, Change)>, BankError> {
    let (entries, rest) = record.as_chunks::<ENTRY_BYTES>();
    let damaged = |what: String| BankError::Damaged { what };
    if !rest.is_empty() {
        return Err(damaged(format!(
            "invalid journal record length: {} bytes",
            record.len()
        )));
    }
    let decode = |entry: &[u8; ENTRY_BYTES]| {
        let (id, change) = entry.split_at(ID_BYTES);
        let id = id.iter().fold(0, |id, byte| id << 8 | u128::from(*byte));
        let id = TransactionId::from_u128(id)
            .map_err(|error| damaged(format!("invalid transaction id in a journal record: {error}")))?;
        let change = Change::decode(change)
            .map_err(|error| damaged(format!("cannot decode the journal record of {id}: {error}")))?;
        Ok((id, change))
    };
    entries.iter().map(decode).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use futures::FutureExt as _;
    use tokio::sync::oneshot;
    use unanimo_core::Timestamp;
    use unanimo_journal::{SimulatedDisk, Step, UnsyncedLoss};
    use unanimo_table::{CheckpointStep, CheckpointWriter, MemoryTable, Table as _};

    use super::*;
    use crate::bank::books::Totals;

    const CHANGE: Change = Change {
        account: 1,
        amount: -1,
    };

    fn transaction(number: u128) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(1), number)
    }

    /// Opens the books on `table` and replays the journal on `disk`. If `table` has no accounts yet, first
    /// creates them durably.
    fn open(disk: &SimulatedDisk, table: &MemoryTable) -> (Books, ChangeJournal, Writer, CheckpointWriter) {
        let table = Arc::new(table.clone());
        let books = Books::new(Arc::clone(&table) as _);
        if books.balance(1).unwrap().is_none() {
            books.open_accounts(2, 1_000_000).unwrap();
            table.checkpoint().unwrap();
        }
        let (checkpointer, checkpoints) = Checkpointer::new(table);
        let (changes, writer) = ChangeJournal::open(Arc::new(disk.clone()), &books, checkpointer).unwrap();
        (books, changes, writer, checkpoints)
    }

    fn debit_one(books: &Books, changes: &ChangeJournal, number: u128) -> Arc<AtomicBool> {
        let (id, change) = (transaction(number), CHANGE);
        books.apply_change(id, change).unwrap();
        let durable = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&durable);
        let callback =
            move |result: Result<(), JournalFailure>| flag.store(result.is_ok(), Ordering::Relaxed);
        changes.record(&[(id, change)], callback).unwrap();
        durable
    }

    #[test]
    fn durable_changes_are_replayed_once_whatever_the_table_has_lost() {
        for seed in 0..20 {
            let (disk, table) = (SimulatedDisk::new(), MemoryTable::new());
            let (books, changes, mut writer, _) = open(&disk, &table);
            for number in 1..=10 {
                let durable = debit_one(&books, &changes, number);
                // At the crash some changes are only in the journal, some also in the table, and one is in
                // the journal twice.
                if number == 4 {
                    table.checkpoint().unwrap();
                    debit_one(&books, &changes, number);
                }
                while !durable.load(Ordering::Relaxed) {
                    writer.step();
                    changes.written.run_callbacks();
                }
            }
            disk.crash(seed);
            table.crash(seed);
            disk.power_on();
            for _ in 0..2 {
                let (books, ..) = open(&disk, &table);
                let totals = Totals {
                    balance: 1_999_990,
                    changes: 10,
                };
                assert_eq!(books.totals().unwrap(), totals, "seed {seed}");
            }
        }
    }

    #[test]
    fn waiting_callers_get_the_error_of_a_failed_disk() {
        let (disk, table) = (SimulatedDisk::new(), MemoryTable::new());
        let (books, changes, mut writer, _) = open(&disk, &table);
        books.apply_change(transaction(1), CHANGE).unwrap();
        let (sender, mut received) = oneshot::channel();
        let callback = move |result: Result<(), JournalFailure>| {
            let _ = sender.send(result.is_err());
        };
        changes.record(&[(transaction(1), CHANGE)], callback).unwrap();
        disk.fail_nth_sync(1, UnsyncedLoss::Nothing);
        let mut running = Box::pin(changes.run_callbacks());
        assert_eq!(writer.step(), Step::Failed);
        assert!(
            running.as_mut().now_or_never().is_none(),
            "the callback task must keep running after a failed sync"
        );
        assert_eq!(received.try_recv(), Ok(true));
    }

    #[test]
    fn the_journal_retains_changes_until_the_table_has_them_on_disk() {
        let (disk, table) = (SimulatedDisk::new(), MemoryTable::new());
        let (books, changes, mut writer, mut checkpoints) = open(&disk, &table);
        for number in 1..=u128::from(CHANGES_PER_CHECKPOINT) {
            debit_one(&books, &changes, number);
            if number % 1024 == 0 {
                writer.step();
            }
        }
        assert_eq!(changes.journal.first(), Sequence::FIRST);
        assert_eq!(checkpoints.step(), CheckpointStep::Written { callers: 1 });
        assert_eq!(changes.journal.first().get(), CHANGES_PER_CHECKPOINT + 1);
    }
}
