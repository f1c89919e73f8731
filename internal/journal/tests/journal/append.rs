//! Appends and reads: order, group commit, lazy records, closing.

use std::sync::{Arc, mpsc};
use std::thread;

use crate::driver::{Driver, small, texts};
use futures::FutureExt;
use unanimo_journal::{AppendError, Journal, Options, ReadError, Sequence, SimulatedDisk, Step};

fn at(number: u64) -> Sequence {
    Sequence::new(number)
}

#[test]
fn records_are_replayed_in_order_after_reopening() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for text in ["one", "two", "three"] {
        driver.append(text);
    }
    driver.settle();
    assert_eq!(driver.acknowledged(), [at(1), at(2), at(3)]);
    driver.close();

    let reopened = Driver::open(&disk);
    assert_eq!(texts(&reopened.replayed), ["1 one", "2 two", "3 three"]);
    assert_eq!(
        (reopened.journal.first(), reopened.journal.next()),
        (at(1), at(4))
    );
    assert_eq!(reopened.journal.durable(), at(3));
}

#[test]
fn queued_appends_share_one_sync() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    let before = disk.syncs();
    for number in 0..50 {
        driver.append(&format!("record {number}"));
    }
    assert_eq!(
        driver.writer.step(),
        Step::Wrote {
            records: 50,
            durable: true
        }
    );
    assert_eq!(disk.syncs() - before, 1);
    assert_eq!(driver.acknowledged().len(), 50);
}

#[test]
fn concurrent_appends_share_syncs() {
    const THREADS: usize = 32;
    const APPENDS: usize = 50;
    let disk = SimulatedDisk::new();
    let options = Options {
        segment_bytes: 64 * 1024,
        ..small()
    };
    let opened = Journal::open(Arc::new(disk.clone()), options, &mut |_, _| Ok(()));
    let (journal, writer) = opened.unwrap();
    let running = writer.spawn().unwrap();
    let before = disk.syncs();
    // The callback blocks the writer until all records are appended.
    let (unblock, unblocked) = mpsc::channel::<()>();
    let first = move |_| unblocked.recv().unwrap();
    journal.append("the first", first).unwrap();
    let (answers, answered) = mpsc::channel();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            let (journal, answers) = (&journal, answers.clone());
            scope.spawn(move || {
                for _ in 0..APPENDS {
                    let answer = answers.clone();
                    journal
                        .append("a decision", move |result| answer.send(result).unwrap())
                        .unwrap();
                }
            });
        }
    });
    unblock.send(()).unwrap();
    for _ in 0..THREADS * APPENDS {
        answered.recv().unwrap().unwrap();
    }
    let syncs = disk.syncs() - before;
    // One sync for the blocked group, one for each segment that the other records fill, and some for
    // preallocated segments.
    assert!(syncs <= 8, "{syncs} syncs for {} appends", THREADS * APPENDS);
    journal.close();
    running.join().unwrap();
}

#[test]
fn the_durable_hook_runs_once_for_each_group_after_its_callbacks() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    let (sender, received) = mpsc::channel();
    let last = sender.clone();
    driver.journal.on_durable(move || last.send("all").unwrap());
    for _ in 0..3 {
        let sender = sender.clone();
        let durable = move |_| sender.send("one").unwrap();
        driver.journal.append("a record", durable).unwrap();
    }
    driver.settle();
    assert_eq!(
        received.try_iter().collect::<Vec<_>>(),
        ["one", "one", "one", "all"]
    );
    driver.journal.append_lazily("lazy").unwrap();
    driver.settle();
    assert_eq!(received.try_iter().count(), 0, "durable hook ran without a sync");
}

#[test]
fn a_group_ends_at_its_limit() {
    let options = Options {
        max_group_bytes: 300,
        ..small()
    };
    let mut driver = Driver::open_with(&SimulatedDisk::new(), options);
    for _ in 0..3 {
        driver.append(&"x".repeat(100));
    }
    driver.append(&"y".repeat(1000));
    let mut groups = Vec::new();
    while let Step::Wrote { records, .. } = driver.writer.step() {
        groups.push(records);
    }
    assert_eq!(
        groups,
        [2, 1, 1],
        "140 bytes each with their frame headers; a large record is written alone"
    );
}

#[test]
fn lazy_records_become_durable_with_the_next_sync() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    let before = disk.syncs();
    driver.journal.append_lazily("lazy").unwrap();
    assert_eq!(
        driver.writer.step(),
        Step::Wrote {
            records: 1,
            durable: false
        }
    );
    assert_eq!((disk.syncs() - before, driver.journal.durable()), (0, at(0)));
    driver.append("eager");
    assert_eq!(
        driver.writer.step(),
        Step::Wrote {
            records: 1,
            durable: true
        }
    );
    assert_eq!((disk.syncs() - before, driver.journal.durable()), (1, at(2)));

    disk.crash_losing_everything();
    assert_eq!(texts(&Driver::open(&disk).replayed), ["1 lazy", "2 eager"]);
}

#[test]
fn closing_makes_lazy_records_durable() {
    let disk = SimulatedDisk::new();
    let driver = Driver::open(&disk);
    driver.journal.append_lazily("lazy").unwrap();
    driver.close();
    disk.crash_losing_everything();
    assert_eq!(texts(&Driver::open(&disk).replayed), ["1 lazy"]);
}

#[test]
fn records_can_be_read_before_and_after_they_are_written() {
    let mut driver = Driver::open(&SimulatedDisk::new());
    driver.append("early");
    assert_eq!(driver.journal.read(at(1)).unwrap(), "early");
    driver.settle();
    assert_eq!(driver.journal.read(at(1)).unwrap(), "early");
    assert!(matches!(
        driver.journal.read(at(2)),
        Err(ReadError::NotYet { .. })
    ));
    assert!(matches!(
        driver.journal.read(at(0)),
        Err(ReadError::Released { .. })
    ));
}

#[test]
fn a_closed_journal_refuses_appends_and_writes_its_queue() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    driver.append("last");
    driver.journal.close();
    assert!(matches!(
        driver.journal.append_lazily("late"),
        Err(AppendError::Closed { .. })
    ));
    driver.settle();
    assert_eq!(driver.acknowledged(), [at(1)]);
    assert_eq!(driver.writer.step(), Step::Closed);
}

#[test]
fn dropping_the_last_handle_closes_the_journal() {
    let disk = SimulatedDisk::new();
    let Driver {
        journal, mut writer, ..
    } = Driver::open(&disk);
    let clone = journal.clone();
    drop(journal);
    assert_eq!(writer.step(), Step::Idle);
    drop(clone);
    assert_eq!(writer.step(), Step::Closed);
}

#[test]
fn a_future_resolves_when_the_record_is_durable() {
    let mut driver = Driver::open(&SimulatedDisk::new());
    let (sequence, mut durable) = driver.journal.append_durable("one").unwrap();
    assert_eq!(sequence, at(1));
    assert!((&mut durable).now_or_never().is_none());
    driver.settle();
    durable.now_or_never().unwrap().unwrap();
}

#[test]
fn a_task_is_woken_when_there_is_work() {
    use std::task::{Context, Poll};
    let Driver {
        journal, mut writer, ..
    } = Driver::open(&SimulatedDisk::new());
    let woken = Arc::new(WakeFlag::default());
    let waker = woken.clone().into();
    let mut context = Context::from_waker(&waker);
    assert_eq!(writer.step(), Step::Idle);
    assert_eq!(writer.poll_work(&mut context), Poll::Pending);
    journal.append_lazily("work").unwrap();
    assert!(woken.0.load(std::sync::atomic::Ordering::SeqCst));
    assert_eq!(writer.poll_work(&mut context), Poll::Ready(()));
}

#[derive(Default)]
struct WakeFlag(std::sync::atomic::AtomicBool);

impl std::task::Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, std::sync::atomic::Ordering::SeqCst);
    }
}
