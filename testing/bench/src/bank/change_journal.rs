//! Write-ahead log of a bank's changes: the [`Durability`] of the benchmark's banks on files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf as _, BufMut as _, Bytes};
use parking_lot::{Mutex, MutexGuard};
use reference_bank::durability::{Durability, SyncCallback};
use reference_bank::{AccountId, BankError, Books, Cents, Operation};
use tokio::sync::Notify;
use unanimo_core::TransactionId;
use unanimo_journal::{AppendError, Disk, Journal, JournalFailure, OpenError, Options, Sequence, Writer};
use unanimo_table::Checkpointer;

use super::operations::BANK;

/// Changes between checkpoints: enough that most accounts change more than once, and few enough that recovery
/// reads little. The memtable holds up to about 1.5 times as many.
const CHANGES_PER_CHECKPOINT: u64 = 65_536;

/// A change takes 32 bytes in a batched record and about 70 in a record of its own, so a segment holds at
/// least one checkpoint's changes.
const SEGMENT_BYTES: u64 = 8 * 1024 * 1024;

/// An entry has the id (16 bytes), the numbers of the debited and the credited account (4 each), and the
/// amount (8).
const ENTRY_BYTES: usize = 32;
/// Stands for the account that a debit or a credit lacks.
const NO_ACCOUNT: u32 = u32::MAX;

/// Maximum changes in one record.
const MAX_CHANGES_PER_RECORD: usize = 1024;

/// Makes changes durable with a small sequential write; the table receives them in batches. Clones share
/// their state.
///
/// Records hold ids and changes. Replay skips a change that is already in the table. So a change may be in
/// both the journal and the table.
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
    pending: Mutex<Vec<(SyncCallback, Result<(), JournalFailure>)>>,
    wakeup: Notify,
}

impl ChangeJournal {
    /// Opens the journal on this disk and replays the changes that the books lack. Blocks. `checkpointer` has
    /// to belong to the books' table.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        books: &mut Books,
        checkpointer: Checkpointer,
    ) -> Result<(Self, Writer), OpenError> {
        let mut options = Options::new("bank changes");
        options.segment_bytes = SEGMENT_BYTES;
        options.max_record_bytes = (MAX_CHANGES_PER_RECORD * ENTRY_BYTES) as u32;
        options.reads_back = false;
        let (journal, writer) = Journal::open(disk, options, &mut |_, record| {
            for (id, change) in decode(record)? {
                if !books.has_applied(id)? {
                    books.apply(id, change)?;
                }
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
    /// in the table, at least in the memtable. A change that is recorded twice is applied once.
    fn record(
        &self,
        changes: &[(TransactionId, Operation)],
        durable: SyncCallback,
    ) -> Result<(), AppendError> {
        let (records, last) = changes
            .split_at(changes.len().saturating_sub(1) / MAX_CHANGES_PER_RECORD * MAX_CHANGES_PER_RECORD);
        for record in records.chunks(MAX_CHANGES_PER_RECORD) {
            self.journal.append_lazily(encode(record))?;
        }
        let written = Arc::clone(&self.written);
        let durable = move |result| written.add(durable, result);
        // The journal writes in order, so this record becomes durable after all earlier ones. Without changes
        // it is empty, and only waits for them.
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

impl Durability for ChangeJournal {
    fn start_sync(
        &self,
        entries: &[(TransactionId, Operation)],
        done: SyncCallback,
    ) -> Result<(), BankError> {
        self.record(entries, done).map_err(log_failed)
    }
}

fn log_failed(error: AppendError) -> BankError {
    BankError::Log(error.into())
}

impl DurableRecords {
    fn add(&self, callback: SyncCallback, result: Result<(), JournalFailure>) {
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
            callback(result.map_err(|failure| log_failed(AppendError::Failed(failure))));
        }
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(SyncCallback, Result<(), JournalFailure>)>> {
        self.pending.lock()
    }
}

fn encode(changes: &[(TransactionId, Operation)]) -> Bytes {
    let mut record = Vec::with_capacity(changes.len() * ENTRY_BYTES);
    for (id, change) in changes {
        record.put_u128(id.as_u128());
        record.put_u32(change.debited().map_or(NO_ACCOUNT, AccountId::number));
        record.put_u32(change.credited().map_or(NO_ACCOUNT, AccountId::number));
        record.put_u64(change.amount().get());
    }
    record.into()
}

fn decode(record: &[u8]) -> Result<Vec<(TransactionId, Operation)>, BankError> {
    let decode = |entry| {
        decode_entry(entry).ok_or_else(|| BankError::Damaged {
            what: format!("invalid entry in a journal record: {entry:02x?}"),
        })
    };
    record.chunks(ENTRY_BYTES).map(decode).collect()
}

fn decode_entry(mut entry: &[u8]) -> Option<(TransactionId, Operation)> {
    let id = TransactionId::from_u128(entry.try_get_u128().ok()?).ok()?;
    let account = |number| (number < AccountId::NUMBERS).then(|| AccountId::new(BANK, number));
    let debited = account(entry.try_get_u32().ok()?);
    let credited = account(entry.try_get_u32().ok()?);
    let amount = Cents::new(entry.try_get_u64().ok()?)?;
    let change = match (debited, credited) {
        (Some(account), None) => Operation::Debit { account, amount },
        (None, Some(account)) => Operation::Credit { account, amount },
        (Some(from), Some(to)) => Operation::Transfer { from, to, amount },
        (None, None) => return None,
    };
    Some((id, change))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;

    use futures::FutureExt as _;
    use reference_bank::Totals;
    use reference_bank::bank::Bank;
    use tokio::sync::oneshot;
    use unanimo_core::Timestamp;
    use unanimo_journal::{SimulatedDisk, Step, UnsyncedLoss};
    use unanimo_table::{CheckpointStep, CheckpointWriter, MemoryTable, Table};

    use super::*;

    const CHANGE: Operation = Operation::Debit {
        account: AccountId::new(BANK, 1),
        amount: Cents::new(1).unwrap(),
    };

    fn transaction(number: u128) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(1), number)
    }

    /// Opens the books on `table` and replays the journal on `disk`. If `table` has no accounts yet, first
    /// creates them durably.
    fn open(disk: &SimulatedDisk, table: &MemoryTable) -> (Books, ChangeJournal, Writer, CheckpointWriter) {
        let table: Arc<dyn Table> = Arc::new(table.clone());
        let (checkpointer, mut checkpoints) = Checkpointer::new(Arc::clone(&table));
        let bank = Bank::new(BANK, Arc::clone(&table), checkpointer.clone());
        if bank.totals().unwrap().accounts == 0 {
            let accounts =
                [0, 1].map(|number| (AccountId::new(BANK, number), Cents::new(1_000_000).unwrap()));
            assert!(bank.load(&accounts).now_or_never().is_none());
            assert_eq!(checkpoints.step(), CheckpointStep::Written { callers: 1 });
        }
        let mut books = Books::new(BANK, table);
        let (changes, writer) =
            ChangeJournal::open(Arc::new(disk.clone()), &mut books, checkpointer).unwrap();
        (books, changes, writer, checkpoints)
    }

    fn debit_one(books: &mut Books, changes: &ChangeJournal, number: u128) -> Arc<AtomicBool> {
        let (id, change) = (transaction(number), CHANGE);
        if !books.has_applied(id).unwrap() {
            books.apply(id, change).unwrap();
            books.write_batch().unwrap();
        }
        let durable = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&durable);
        let callback = move |result: Result<(), BankError>| flag.store(result.is_ok(), Ordering::Relaxed);
        changes.record(&[(id, change)], Box::new(callback)).unwrap();
        durable
    }

    #[test]
    fn durable_changes_are_replayed_once_whatever_the_table_has_lost() {
        for seed in 0..20 {
            let (disk, table) = (SimulatedDisk::new(), MemoryTable::new());
            let (mut books, changes, mut writer, _) = open(&disk, &table);
            for number in 1..=10 {
                let durable = debit_one(&mut books, &changes, number);
                // At the crash some changes are only in the journal, some also in the table, and one is in
                // the journal twice.
                if number == 4 {
                    table.checkpoint().unwrap();
                    debit_one(&mut books, &changes, number);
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
                let (mut books, ..) = open(&disk, &table);
                let totals = Totals {
                    accounts: 2,
                    balance: 1_999_990,
                    ledger_entries: 10,
                };
                assert_eq!(books.totals().unwrap(), totals, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_sync_without_changes_waits_for_the_earlier_ones() {
        let (disk, table) = (SimulatedDisk::new(), MemoryTable::new());
        let (books, changes, mut writer, _checkpoints) = open(&disk, &table);
        let bank = Bank::with_durability(books, changes.checkpointer.clone(), Arc::new(changes.clone()));
        bank.apply(transaction(1), CHANGE).unwrap();
        assert!(bank.sync_books().now_or_never().is_none());
        let mut second = Box::pin(bank.sync_books());
        let mut synced = second.as_mut().now_or_never();
        assert!(synced.is_none(), "the change is not on disk");
        while synced.is_none() {
            writer.step();
            changes.written.run_callbacks();
            synced = second.as_mut().now_or_never();
        }
        synced.unwrap().unwrap();
        disk.crash(0);
        table.crash(0);
        disk.power_on();
        assert_eq!(open(&disk, &table).0.totals().unwrap().ledger_entries, 1);
    }

    #[test]
    fn records_round_trip() {
        let (from, to, amount) = (AccountId::new(BANK, 0), AccountId::new(BANK, 999_999), Cents::MAX);
        let changes = [
            (transaction(1), CHANGE),
            (transaction(2), Operation::Credit { account: to, amount }),
            (transaction(3), Operation::Transfer { from, to, amount }),
        ];
        let record = encode(&changes);
        assert_eq!(decode(&record).unwrap(), changes);
        for length in [3, ENTRY_BYTES - 1, ENTRY_BYTES + 1] {
            assert!(decode(&record[..length]).is_err(), "{length} bytes");
        }
    }

    #[test]
    fn waiting_callers_get_the_error_of_a_failed_disk() {
        let (disk, table) = (SimulatedDisk::new(), MemoryTable::new());
        let (mut books, changes, mut writer, _) = open(&disk, &table);
        books.apply(transaction(1), CHANGE).unwrap();
        let (sender, mut received) = oneshot::channel();
        let callback = move |result: Result<(), BankError>| {
            let _ = sender.send(result.is_err());
        };
        changes
            .record(&[(transaction(1), CHANGE)], Box::new(callback))
            .unwrap();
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
        let (mut books, changes, mut writer, mut checkpoints) = open(&disk, &table);
        for number in 1..=u128::from(CHANGES_PER_CHECKPOINT) {
            debit_one(&mut books, &changes, number);
            if number % 1024 == 0 {
                writer.step();
            }
        }
        assert_eq!(changes.journal.first(), Sequence::FIRST);
        assert_eq!(checkpoints.step(), CheckpointStep::Written { callers: 1 });
        assert_eq!(changes.journal.first().get(), CHANGES_PER_CHECKPOINT + 1);
    }
}
