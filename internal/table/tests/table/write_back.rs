//! A write-back table and its base table behave as one table at all times.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use unanimo_table::{
    Batch, Entry, MAX_BATCH_BYTES, MAX_VALUE_BYTES, MemoryTable, Table, TableError, WriteBackStep,
    WriteBackTable,
};

/// How long a test waits for another thread before it fails.
const DEADLINE: Duration = Duration::from_secs(60);

type Hook<T> = Box<dyn Fn(&T) + Send + Sync>;

/// A base table that calls hooks before it applies a batch, and before it returns a page.
struct HookedBaseTable {
    inner: MemoryTable,
    before_apply: Hook<Batch>,
    after_scan: Hook<Vec<Entry>>,
}

impl Table for HookedBaseTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.inner.get(key)
    }
    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        (self.before_apply)(&batch);
        self.inner.apply(batch)
    }
    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        let entries = self.inner.scan(from, until, limit)?;
        (self.after_scan)(&entries);
        Ok(entries)
    }
    fn checkpoint(&self) -> Result<(), TableError> {
        self.inner.checkpoint()
    }
}

fn hooked_base(before_apply: impl Fn(&Batch) + Send + Sync + 'static) -> Arc<HookedBaseTable> {
    Arc::new(HookedBaseTable {
        inner: MemoryTable::new(),
        before_apply: Box::new(before_apply),
        after_scan: Box::new(|_| ()),
    })
}

fn put(key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Batch {
    let mut batch = Batch::new();
    batch.put(key, value);
    batch
}

/// Blocks until the test drops the other end.
fn wait(resumed: &Mutex<Receiver<()>>) {
    let waited = resumed.lock().unwrap().recv_timeout(DEADLINE);
    assert_eq!(
        waited,
        Err(RecvTimeoutError::Disconnected),
        "the test did not drop its sender"
    );
}

#[test]
fn a_value_that_is_soon_overwritten_is_written_once() {
    let (sender, written) = mpsc::channel();
    let base = hooked_base(move |batch| sender.send(batch.len()).unwrap());
    let (table, mut writer) = WriteBackTable::new(base.clone());
    assert_eq!(writer.step(), WriteBackStep::Idle);
    for number in 0..100_u8 {
        table.apply(put("registration", [number])).unwrap();
        table.apply(put([number], "decided")).unwrap();
        table.apply(put([number], "acknowledged")).unwrap();
    }
    assert_eq!(
        written.try_iter().count(),
        0,
        "no batch waited for the base table"
    );
    assert_eq!(writer.step(), WriteBackStep::Written { keys: 101 });
    assert_eq!(writer.step(), WriteBackStep::Idle);
    assert_eq!(written.try_iter().collect::<Vec<_>>(), [101]);
    assert_eq!(base.get(b"registration").unwrap(), Some(vec![99]));
}

#[test]
fn a_memtable_stays_readable_and_blocks_no_caller_while_it_is_written_back() {
    let (sender, entered) = mpsc::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    let resumed = Mutex::new(resumed);
    let base = hooked_base(move |_| {
        let _ = sender.send(());
        wait(&resumed);
    });
    let (table, mut writer) = WriteBackTable::new(base);
    table.apply(put("a", "1")).unwrap();
    let table = &table;
    std::thread::scope(move |scope| {
        let writing = scope.spawn(move || writer.step());
        entered.recv().unwrap();
        assert_eq!(table.get(b"a").unwrap(), Some(b"1".to_vec()));
        assert_eq!(table.get(b"b").unwrap(), None);
        table.apply(put("a", "2")).unwrap();
        table.apply(put("b", "2")).unwrap();
        assert_eq!(table.get(b"a").unwrap(), Some(b"2".to_vec()));
        assert_eq!(table.get(b"b").unwrap(), Some(b"2".to_vec()));
        drop(resume);
        assert_eq!(writing.join().unwrap(), WriteBackStep::Written { keys: 1 });
    });
    table.checkpoint().unwrap();
    assert_eq!(table.scan(b"", None, 9).unwrap().len(), 2);
}

#[test]
fn a_value_that_changed_during_its_read_is_not_cached() {
    let (sender, entered) = mpsc::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    let resumed = Mutex::new(resumed);
    let base = HookedBaseTable {
        inner: MemoryTable::new(),
        before_apply: Box::new(|_| ()),
        after_scan: Box::new(move |_| {
            let _ = sender.send(());
            wait(&resumed);
        }),
    };
    let (table, mut writer) = WriteBackTable::new(Arc::new(base));
    let table = &table;
    std::thread::scope(move |scope| {
        let reading = scope.spawn(|| table.get(b"a").unwrap());
        entered.recv().unwrap();
        // The second memtable replaces the first one in memory.
        for key in ["a", "b"] {
            table.apply(put(key, "1")).unwrap();
            writer.step();
        }
        drop(resume);
        assert_eq!(reading.join().unwrap(), None);
    });
    assert_eq!(table.get(b"a").unwrap(), Some(b"1".to_vec()));
}

#[test]
fn readers_see_whole_batches_during_write_backs() {
    const MOVES: u64 = 100;
    let (table, mut writer) = WriteBackTable::new(Arc::new(MemoryTable::new()));
    let done = AtomicBool::new(false);
    let moved = AtomicU64::new(0);
    let running = || !done.load(Ordering::SeqCst);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for number in 1_u32.. {
                if moved.load(Ordering::SeqCst) >= MOVES {
                    break;
                }
                let mut batch = put([b"d", number.to_be_bytes().as_slice()].concat(), "");
                batch
                    .put("a", number.to_be_bytes())
                    .put("z", number.to_be_bytes());
                if number > 10 {
                    batch.remove([b"d", (number - 10).to_be_bytes().as_slice()].concat());
                }
                table.apply(batch).unwrap();
            }
            done.store(true, Ordering::SeqCst);
        });
        scope.spawn(|| {
            while running() {
                if let WriteBackStep::Written { .. } = writer.step() {
                    moved.fetch_add(1, Ordering::SeqCst);
                }
            }
        });
        scope.spawn(|| {
            while running() {
                let Some(last) = table.get(b"a").unwrap() else {
                    continue;
                };
                let last = u32::from_be_bytes(last.try_into().unwrap());
                // Also reads missing keys, so that the cache records them as absent while another thread
                // inserts them.
                let next = [b"d", (last + 3).to_be_bytes().as_slice()].concat();
                table.get(&next).unwrap();
                let now = table.get(b"z").unwrap().unwrap();
                assert!(
                    u32::from_be_bytes(now.try_into().unwrap()) >= last,
                    "non-monotonic read"
                );
                let seen = [b"d", last.to_be_bytes().as_slice()].concat();
                let here = table.get(&seen).unwrap().is_some();
                let now = table.get(b"a").unwrap().unwrap();
                let removed = u32::from_be_bytes(now.try_into().unwrap()) >= last + 10;
                assert!(here || removed, "{last} is missing");
            }
        });
        while running() {
            let entries = table.scan(b"", None, 100).unwrap();
            let Some((_, last)) = entries.first() else {
                continue;
            };
            assert_eq!(entries.last().unwrap().1, *last, "partially applied batch");
            let number = u32::from_be_bytes(last.as_slice().try_into().unwrap());
            assert_eq!(
                entries.len() as u32,
                2 + number.min(10),
                "partially applied batch: {entries:?}"
            );
        }
    });
}

#[test]
fn memory_is_bounded_and_further_batches_wait() {
    const BATCH: usize = MAX_VALUE_BYTES;
    const FIT: usize = MAX_BATCH_BYTES / (BATCH + 8);
    let (sender, entered) = mpsc::channel();
    let (resume, resumed) = mpsc::channel::<()>();
    let resumed = Mutex::new(resumed);
    let base = hooked_base(move |_| {
        let _ = sender.send(());
        wait(&resumed);
    });
    let (table, mut writer) = WriteBackTable::new(base);
    table.apply(put("first", "")).unwrap();
    let let_through = AtomicBool::new(false);
    let (table, let_through) = (&table, &let_through);
    std::thread::scope(move |scope| {
        scope.spawn(move || writer.step());
        entered.recv().unwrap();
        let (sender, applied) = mpsc::channel();
        scope.spawn(move || {
            for number in 0..3 * FIT {
                table.apply(put(number.to_be_bytes(), vec![1; BATCH])).unwrap();
                assert!(
                    number < FIT || let_through.load(Ordering::SeqCst),
                    "batch {number} did not wait for the write-back"
                );
                sender.send(()).unwrap();
            }
        });
        assert_eq!(applied.iter().take(FIT).count(), FIT);
        let_through.store(true, Ordering::SeqCst);
        drop(resume);
        assert_eq!(applied.iter().count(), 2 * FIT);
    });
    table.checkpoint().unwrap();
    assert_eq!(table.scan(b"", None, usize::MAX).unwrap().len(), 3 * FIT + 1);
}

#[test]
fn a_failure_of_the_base_table_is_final() {
    type TriggerError = fn(&WriteBackTable, &MemoryTable, &mut dyn FnMut() -> WriteBackStep);
    let triggers: [TriggerError; 4] = [
        // Fails in the background writer, where no caller gets the error.
        |_, base, step| {
            base.fail_next_apply();
            assert_eq!(step(), WriteBackStep::Failed);
        },
        |table, base, _| {
            base.fail_next_apply();
            assert!(table.checkpoint().is_err());
        },
        |table, base, _| {
            base.fail_next_checkpoint();
            assert!(table.checkpoint().is_err());
        },
        |table, base, _| {
            base.fail_next_apply();
            assert!(base.apply(put("b", "1")).is_err());
            assert!(table.get(b"not in memory").is_err());
        },
    ];
    for trigger in triggers {
        let base = MemoryTable::new();
        let (table, mut writer) = WriteBackTable::new(Arc::new(base.clone()));
        table.apply(put("a", "1")).unwrap();
        trigger(&table, &base, &mut || writer.step());
        let first = table.get(b"a").unwrap_err();
        assert!(matches!(first, TableError::Failed { .. }), "{first}");
        let later = [
            table.apply(put("a", "2")),
            table.apply(Batch::new()),
            table.scan(b"", None, 1).map(drop),
            table.scan(b"", None, 0).map(drop),
            table.checkpoint(),
        ];
        for result in later {
            assert_eq!(result.unwrap_err().to_string(), first.to_string());
        }
        assert_eq!(writer.step(), WriteBackStep::Failed);
        // Clears the failure, as a restart would. The dropped table must not retry its write-back.
        base.crash(1);
        let left = base.get(b"a").unwrap();
        drop(table);
        assert_eq!(base.get(b"a").unwrap(), left);
    }
}

#[test]
fn a_panic_of_the_base_table_is_a_failure() {
    let (table, writer) = WriteBackTable::new(hooked_base(|_| panic!("on purpose")));
    table.apply(put("a", "1")).unwrap();
    assert!(writer.spawn().unwrap().join().is_err());
    assert!(matches!(table.get(b"a"), Err(TableError::Failed { .. })));
    assert!(matches!(
        table.apply(put("a", "2")),
        Err(TableError::Failed { .. })
    ));
    assert!(matches!(table.scan(b"", None, 1), Err(TableError::Failed { .. })));
}

#[test]
fn a_dropped_table_has_written_everything_and_released_its_base_table() {
    for number in 0..500_u32 {
        let base = Arc::new(MemoryTable::new());
        let (table, mut writer) = WriteBackTable::new(base.clone());
        let (sender, begun) = mpsc::channel();
        let writing = std::thread::spawn(move || {
            sender.send(()).unwrap();
            while writer.step() != WriteBackStep::Closed {}
        });
        begun.recv().unwrap();
        table.apply(put("a", number.to_be_bytes())).unwrap();
        drop(table);
        assert_eq!(
            Arc::strong_count(&base),
            1,
            "the writer still holds the base table"
        );
        assert_eq!(base.get(b"a").unwrap(), Some(number.to_be_bytes().to_vec()));
        writing.join().unwrap();
    }
}

#[test]
fn the_background_writer_runs_on_its_own_and_ends_with_the_table() {
    let (sender, written) = mpsc::channel();
    let base = hooked_base(move |batch| sender.send(batch.len()).unwrap());
    let (table, writer) = WriteBackTable::new(base);
    let writer = writer.spawn().unwrap();
    table.apply(put("a", "1")).unwrap();
    assert_eq!(written.recv_timeout(DEADLINE), Ok(1));
    drop(table);
    writer.join().unwrap();
}
