//! Group commit of checkpoints: callers share one checkpoint, and each gets a result.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, Barrier, Condvar, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

use unanimo_table::{
    Batch, CheckpointStep, Checkpointer, Entry, MemoryTable, SledOptions, SledTable, Table, TableError,
};

use crate::fixture::open_with;

/// Timeout of a test's wait for another thread.
const DEADLINE: Duration = Duration::from_secs(60);

/// A table that calls a hook before each checkpoint.
struct HookedTable<T> {
    inner: T,
    before_checkpoint: Box<dyn Fn() + Send + Sync>,
}

impl<T: Table> Table for HookedTable<T> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.inner.get(key)
    }
    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        self.inner.apply(batch)
    }
    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Entry>, TableError> {
        self.inner.scan(from, until, limit)
    }
    fn checkpoint(&self) -> Result<(), TableError> {
        (self.before_checkpoint)();
        self.inner.checkpoint()
    }
}

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Blocks on the future, without a runtime.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let waker = Waker::from(Arc::new(ThreadWaker(std::thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => std::thread::park(),
        }
    }
}

fn put(key: &[u8]) -> Batch {
    let mut batch = Batch::new();
    batch.put(key, "1");
    batch
}

/// Requests a checkpoint. The returned channel receives `number` and the result.
fn request_checkpoint(checkpointer: &Checkpointer, number: u32) -> Receiver<(u32, Result<(), TableError>)> {
    let (sender, receiver) = mpsc::channel();
    checkpointer.durable(move |result| sender.send((number, result)).unwrap());
    receiver
}

#[test]
fn one_checkpoint_answers_all_waiting_callers_in_order() {
    let table = MemoryTable::new();
    let (checkpointer, mut writer) = Checkpointer::new(Arc::new(table.clone()));
    assert_eq!(writer.step(), CheckpointStep::Idle);
    let (sender, receiver) = mpsc::channel();
    for number in 0..64_u32 {
        table.apply(put(&number.to_be_bytes())).unwrap();
        let sender = sender.clone();
        checkpointer.durable(move |result| sender.send((number, result.is_ok())).unwrap());
    }
    assert_eq!(
        receiver.try_iter().count(),
        0,
        "no caller is answered before the checkpoint"
    );
    assert_eq!(writer.step(), CheckpointStep::Written { callers: 64 });
    let answers: Vec<_> = receiver.try_iter().collect();
    assert_eq!(answers, (0..64).map(|number| (number, true)).collect::<Vec<_>>());
    assert_eq!(table.checkpoints(), 1);
    assert_eq!(writer.step(), CheckpointStep::Idle);
    table.crash(1);
    assert_eq!(table.scan(b"", None, 100).unwrap().len(), 64);
}

#[test]
fn callers_that_may_linger_share_checkpoints() {
    let table = MemoryTable::new();
    let (checkpointer, writer) = Checkpointer::new(Arc::new(table.clone()));
    let running = writer.spawn().unwrap();
    let (sender, receiver) = mpsc::channel();
    for rounds in 1..=3 {
        for _ in 0..20 {
            let sender = sender.clone();
            checkpointer.durable_soon(move |result| sender.send(result.is_ok()).unwrap());
        }
        for _ in 0..20 {
            assert!(receiver.recv_timeout(DEADLINE).unwrap());
        }
        // All callers arrive within the linger, unless the machine stalls.
        assert!(
            table.checkpoints() <= 10 * rounds,
            "{} checkpoints",
            table.checkpoints()
        );
    }
    drop(checkpointer);
    running.join().unwrap();
}

#[test]
fn a_caller_during_a_checkpoint_waits_for_the_next() {
    let late: Arc<Mutex<Option<Checkpointer>>> = Arc::default();
    let (sender, receiver) = mpsc::channel();
    let table = MemoryTable::new();
    let hook = {
        let late = Arc::clone(&late);
        let sender = Mutex::new(sender);
        move || {
            if let Some(checkpointer) = late.lock().unwrap().take() {
                let sender = sender.lock().unwrap().clone();
                checkpointer.durable(move |result| sender.send(result.is_ok()).unwrap());
            }
        }
    };
    let hooked = HookedTable {
        inner: table.clone(),
        before_checkpoint: Box::new(hook),
    };
    let (checkpointer, mut writer) = Checkpointer::new(Arc::new(hooked));
    *late.lock().unwrap() = Some(checkpointer.clone());
    let first = request_checkpoint(&checkpointer, 1);
    assert_eq!(writer.step(), CheckpointStep::Written { callers: 1 });
    assert!(first.try_recv().unwrap().1.is_ok());
    assert!(
        receiver.try_recv().is_err(),
        "the late caller must wait for the next checkpoint"
    );
    assert_eq!(writer.step(), CheckpointStep::Written { callers: 1 });
    assert!(receiver.try_recv().unwrap());
    assert_eq!(table.checkpoints(), 2);
}

#[test]
fn a_failure_is_final_for_waiting_and_later_callers() {
    let late: Arc<Mutex<Option<Checkpointer>>> = Arc::default();
    let (sender, during) = mpsc::channel();
    let table = MemoryTable::new();
    let hook = {
        let late = Arc::clone(&late);
        let sender = Mutex::new(sender);
        move || {
            let checkpointer = late.lock().unwrap().take().expect("failed checkpoint retried");
            let sender = sender.lock().unwrap().clone();
            checkpointer.durable(move |result| sender.send(result).unwrap());
        }
    };
    let hooked = HookedTable {
        inner: table.clone(),
        before_checkpoint: Box::new(hook),
    };
    let (checkpointer, mut writer) = Checkpointer::new(Arc::new(hooked));
    *late.lock().unwrap() = Some(checkpointer.clone());
    let hooks = Arc::new(AtomicUsize::new(0));
    let count = |hooks: &Arc<AtomicUsize>| {
        let hooks = Arc::clone(hooks);
        move |error| {
            assert!(matches!(error, TableError::Failed { .. }));
            hooks.fetch_add(1, Ordering::SeqCst);
        }
    };
    checkpointer.on_failure(count(&hooks));
    let waiting = request_checkpoint(&checkpointer, 1);
    table.fail_next_checkpoint();
    assert_eq!(writer.step(), CheckpointStep::Failed);
    assert_eq!(hooks.load(Ordering::SeqCst), 1);
    checkpointer.on_failure(count(&hooks));
    assert_eq!(
        hooks.load(Ordering::SeqCst),
        2,
        "a late hook is called immediately"
    );
    let later = request_checkpoint(&checkpointer, 2);
    for result in [
        waiting.try_recv().unwrap().1,
        during.try_recv().unwrap(),
        later.try_recv().unwrap().1,
    ] {
        assert!(matches!(result, Err(TableError::Failed { .. })), "{result:?}");
    }
    assert_eq!(writer.step(), CheckpointStep::Failed);
    assert!(matches!(
        block_on(checkpointer.wait_durable()),
        Err(TableError::Failed { .. })
    ));
    drop(writer);
    assert!(matches!(
        block_on(checkpointer.wait_durable()),
        Err(TableError::Failed { .. })
    ));
    assert_eq!(hooks.load(Ordering::SeqCst), 2, "each hook is called once");
}

#[test]
fn closing_still_answers_waiting_callers() {
    let table = MemoryTable::new();
    let (checkpointer, mut writer) = Checkpointer::new(Arc::new(table.clone()));
    let waiting = request_checkpoint(&checkpointer, 1);
    checkpointer.close();
    let later = request_checkpoint(&checkpointer, 2);
    assert!(matches!(later.try_recv().unwrap().1, Err(TableError::Closed)));
    assert_eq!(writer.step(), CheckpointStep::Written { callers: 1 });
    assert!(waiting.try_recv().unwrap().1.is_ok());
    assert_eq!(writer.step(), CheckpointStep::Closed);
    assert_eq!(writer.step(), CheckpointStep::Closed);
    assert!(matches!(
        request_checkpoint(&checkpointer, 3).try_recv().unwrap().1,
        Err(TableError::Closed)
    ));
}

#[test]
fn a_dropped_writer_answers_all_callers() {
    let (checkpointer, writer) = Checkpointer::new(Arc::new(MemoryTable::new()));
    let waiting = request_checkpoint(&checkpointer, 1);
    let future = checkpointer.wait_durable();
    drop(writer);
    assert!(matches!(waiting.try_recv().unwrap().1, Err(TableError::Closed)));
    assert!(matches!(block_on(future), Err(TableError::Closed)));
    assert!(matches!(
        block_on(checkpointer.wait_durable()),
        Err(TableError::Closed)
    ));
}

#[test]
fn a_panicking_callback_is_a_failure_and_leaves_no_caller_without_an_answer() {
    let (checkpointer, writer) = Checkpointer::new(Arc::new(MemoryTable::new()));
    let (report, failure) = std::sync::mpsc::channel();
    checkpointer.on_failure(move |error| report.send(error).unwrap());
    checkpointer.durable(|_| panic!("simulated panic in a callback"));
    let waiting = request_checkpoint(&checkpointer, 1);
    assert!(writer.spawn().unwrap().join().is_err());
    let waited = waiting.try_recv().unwrap().1.unwrap_err();
    let later = block_on(checkpointer.wait_durable()).unwrap_err();
    for error in [failure.try_recv().unwrap(), waited, later] {
        assert!(error.to_string().contains("panicked"), "{error}");
    }
}

#[test]
fn after_a_panicking_checkpoint_hooks_run_before_callbacks() {
    let (checkpointer, writer) = Checkpointer::new(Arc::new(HookedTable {
        inner: MemoryTable::new(),
        before_checkpoint: Box::new(|| panic!("simulated panic in a checkpoint")),
    }));
    let (hook, events) = mpsc::channel();
    let callback = hook.clone();
    checkpointer.on_failure(move |_| hook.send("hook").unwrap());
    checkpointer.durable(move |_| callback.send("callback").unwrap());
    assert!(writer.spawn().unwrap().join().is_err());
    assert_eq!(Vec::from_iter(events.try_iter()), ["hook", "callback"]);
}

#[test]
fn the_thread_ends_with_the_last_handle() {
    let table = MemoryTable::new();
    let (checkpointer, writer) = Checkpointer::new(Arc::new(table.clone()));
    let thread = writer.spawn().unwrap();
    let other = checkpointer.clone();
    let future = other.wait_durable();
    drop(checkpointer);
    drop(other);
    thread.join().unwrap();
    assert!(block_on(future).is_ok(), "a call before the close must succeed");
}

#[test]
fn sixty_four_callers_need_at_most_two_checkpoints() {
    const CALLERS: usize = 64;
    // The first checkpoint is blocked until all callers are in the queue.
    let queued = Arc::new((Mutex::new(0_usize), Condvar::new()));
    let hook = {
        let queued = Arc::clone(&queued);
        move || {
            let (count, changed) = &*queued;
            let wait = changed.wait_timeout_while(count.lock().unwrap(), DEADLINE, |count| *count < CALLERS);
            assert!(!wait.unwrap().1.timed_out());
        }
    };
    let table = MemoryTable::new();
    let hooked = Arc::new(HookedTable {
        inner: table.clone(),
        before_checkpoint: Box::new(hook),
    });
    let (checkpointer, writer) = Checkpointer::new(Arc::clone(&hooked) as Arc<dyn Table>);
    let thread = writer.spawn().unwrap();
    std::thread::scope(|scope| {
        for number in 0..CALLERS {
            let (checkpointer, hooked, queued) =
                (checkpointer.clone(), Arc::clone(&hooked), Arc::clone(&queued));
            scope.spawn(move || {
                hooked.apply(put(&number.to_be_bytes())).unwrap();
                let future = checkpointer.wait_durable();
                *queued.0.lock().unwrap() += 1;
                queued.1.notify_all();
                block_on(future).unwrap();
            });
        }
    });
    assert!(
        (1..=2).contains(&table.checkpoints()),
        "{} checkpoints",
        table.checkpoints()
    );
    drop(checkpointer);
    thread.join().unwrap();
    table.crash(7);
    assert_eq!(table.scan(b"", None, 100).unwrap().len(), CALLERS);
}

#[test]
fn concurrent_callers_share_the_syncs_of_a_real_disk() {
    const THREADS: u64 = 32;
    const ROUNDS: u64 = 10;
    // The default folder for temporary files may be in memory, where a sync takes no time.
    let parent = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let directory = parent.path().join("table");
    let checkpoints = Arc::new(AtomicU64::new(0));
    // The first checkpoint of a round is blocked until all callers are in the queue.
    let queued = Arc::new((Mutex::new(0_u64), Condvar::new()));
    let hook = {
        let (checkpoints, queued) = (Arc::clone(&checkpoints), Arc::clone(&queued));
        move || {
            checkpoints.fetch_add(1, Ordering::SeqCst);
            let (count, changed) = &*queued;
            let wait =
                changed.wait_timeout_while(count.lock().unwrap(), DEADLINE, |count| *count % THREADS != 0);
            assert!(!wait.unwrap().1.timed_out());
        }
    };
    let inner = SledTable::open(&directory, SledOptions::new("test"))
        .unwrap()
        .table;
    let table = Arc::new(HookedTable {
        inner,
        before_checkpoint: Box::new(hook),
    });
    let (checkpointer, writer) = Checkpointer::new(Arc::clone(&table) as Arc<dyn Table>);
    let thread = writer.spawn().unwrap();
    let start = Barrier::new(THREADS as usize);
    std::thread::scope(|scope| {
        for number in 0..THREADS {
            let (checkpointer, table) = (checkpointer.clone(), Arc::clone(&table));
            let (start, queued) = (&start, &queued);
            scope.spawn(move || {
                for round in 0..ROUNDS {
                    start.wait();
                    table.apply(put(&[number as u8, round as u8])).unwrap();
                    let mut count = queued.0.lock().unwrap();
                    let future = checkpointer.wait_durable();
                    *count += 1;
                    drop(count);
                    queued.1.notify_all();
                    block_on(future).unwrap();
                }
            });
        }
    });
    let checkpoints = checkpoints.load(Ordering::SeqCst);
    assert!(
        checkpoints <= 2 * ROUNDS,
        "{checkpoints} checkpoints for {} calls",
        THREADS * ROUNDS
    );
    drop(checkpointer);
    thread.join().unwrap();
    drop(table);
    let table = open_with(&directory, &SledOptions::new("test")).unwrap().table;
    assert_eq!(
        table.scan(b"", None, 1000).unwrap().len() as u64,
        THREADS * ROUNDS
    );
}
