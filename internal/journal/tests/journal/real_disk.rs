//! The journal with its threads on a real file system.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io, thread};

use tempfile::TempDir;
use unanimo_journal::{Disk, Journal, Options, ReadError, RealDisk, Sequence};

fn options() -> Options {
    Options {
        segment_bytes: 64 * 1024,
        max_record_bytes: 16 * 1024,
        ..Options::new("raft log")
    }
}

fn ignore(_: Sequence, _: &[u8]) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    Ok(())
}

fn replay(disk: Arc<dyn Disk>) -> BTreeMap<Sequence, Vec<u8>> {
    replay_with(disk, options())
}

fn replay_with(disk: Arc<dyn Disk>, options: Options) -> BTreeMap<Sequence, Vec<u8>> {
    let mut records = BTreeMap::new();
    let opened = Journal::open(disk, options, &mut |sequence, payload| {
        assert!(
            records.last_key_value().is_none_or(|(last, _)| *last < sequence),
            "records replayed out of order"
        );
        records.insert(sequence, payload.to_vec());
        Ok(())
    });
    drop(opened.unwrap());
    records
}

/// Appends and waits until the record is durable.
fn append(journal: &Journal, payload: String) -> Sequence {
    let (answer, answered) = mpsc::channel();
    let sequence = journal
        .append(payload, move |result| answer.send(result).unwrap())
        .unwrap();
    answered.recv().unwrap().unwrap();
    assert!(journal.durable() >= sequence);
    sequence
}

#[test]
fn a_lone_record_is_durable_after_the_linger() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(RealDisk::open(directory.path()).unwrap());
    let (journal, writer) = Journal::open(disk.clone(), options(), &mut ignore).unwrap();
    let running = writer.spawn().unwrap();
    for number in 0..3 {
        let (answer, answered) = mpsc::channel();
        let callback = move |result| answer.send(result).unwrap();
        let sequence = journal
            .append_lingering(format!("end {number}"), callback)
            .unwrap();
        answered.recv().unwrap().unwrap();
        assert!(journal.durable() >= sequence);
    }
    journal.close();
    running.join().unwrap();
    drop(journal);
    assert_eq!(replay(disk).len(), 3);
}

#[test]
fn a_linger_can_be_ended_early() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(RealDisk::open(directory.path()).unwrap());
    let options = Options {
        patience: Duration::from_secs(600),
        ..options()
    };
    let (journal, writer) = Journal::open(disk, options, &mut ignore).unwrap();
    let running = writer.spawn().unwrap();
    // The writer may write the first record before it lingers. The others would linger for ten minutes
    // without `end_linger`.
    for number in 0..3 {
        let (answer, answered) = mpsc::channel();
        let callback = move |result| answer.send(result).unwrap();
        journal.append_lingering(format!("{number}"), callback).unwrap();
        journal.end_linger();
        answered.recv_timeout(Duration::from_secs(60)).unwrap().unwrap();
    }
    journal.close();
    running.join().unwrap();
}

#[test]
fn records_of_many_threads_are_replayed() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(RealDisk::open(directory.path()).unwrap());
    let (journal, writer) = Journal::open(disk.clone(), options(), &mut ignore).unwrap();
    let running = writer.spawn().unwrap();
    let appended = Mutex::new(BTreeMap::new());
    thread::scope(|scope| {
        for number in 0..8 {
            let (journal, appended) = (&journal, &appended);
            scope.spawn(move || {
                for round in 0..60 {
                    // About 400 KiB in all: several segments are filled.
                    let payload = format!("{number}/{round} {}", "x".repeat(round * 25));
                    let sequence = append(journal, payload.clone());
                    assert_eq!(journal.read(sequence).unwrap(), payload);
                    appended.lock().unwrap().insert(sequence, payload.into_bytes());
                }
            });
        }
    });
    journal.close();
    running.join().unwrap();
    drop(journal);
    let appended = appended.into_inner().unwrap();
    assert_eq!(appended.len(), 480);
    assert!(disk.list().unwrap().len() > 4);
    assert!(replay(disk) == appended);
}

#[test]
fn released_segments_are_removed_during_appends() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(RealDisk::open(directory.path()).unwrap());
    let (journal, writer) = Journal::open(disk.clone(), options(), &mut ignore).unwrap();
    let running = writer.spawn().unwrap();
    for _ in 0..60 {
        let sequence = append(&journal, "x".repeat(10_000));
        journal.release_before(sequence);
    }
    journal.close();
    running.join().unwrap();
    let first = journal.first();
    assert_eq!(first, Sequence::new(60));
    drop(journal);
    // Ten segments were filled. The replay begins at the last release that freed a segment, which may be
    // before `first`.
    let records = replay(disk.clone());
    assert!(records.contains_key(&first));
    assert!(records.len() < 12, "{}", records.len());
    assert!(disk.list().unwrap().len() <= 3, "{:?}", disk.list());
}

/// Runs a journal with its threads, and closes it.
fn run_journal(disk: Arc<dyn Disk>, options: Options, act: impl FnOnce(&Journal)) {
    let (journal, writer) = Journal::open(disk, options, &mut ignore).unwrap();
    let running = writer.spawn().unwrap();
    act(&journal);
    journal.close();
    running.join().unwrap();
}

/// The number of files in this directory that the process has open.
fn open_files(directory: &Path) -> usize {
    let directory = directory.canonicalize().unwrap();
    let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let files = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
    files.filter(|file| file.starts_with(&directory)).count()
}

#[test]
fn a_long_journal_that_is_only_replayed_holds_few_files_open() {
    let options = Options {
        segment_bytes: 4096,
        max_record_bytes: 2048,
        reads_back: false,
        ..options()
    };
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(RealDisk::open(directory.path()).unwrap());
    let mut most_open = 0;
    let mut note_open = || most_open = most_open.max(open_files(directory.path()));
    let mut expected = BTreeMap::new();
    run_journal(disk.clone(), options.clone(), |journal| {
        for number in 0..100 {
            let payload = format!("{number:01500}");
            expected.insert(append(journal, payload.clone()), payload.into_bytes());
        }
        let read = journal.read(Sequence::FIRST);
        assert!(matches!(read, Err(ReadError::ReplayedOnly { .. })), "{read:?}");
        note_open();
    });
    assert!(disk.list().unwrap().len() >= 50, "two records fill a segment");
    assert!(replay_with(disk.clone(), options.clone()) == expected);
    let opened = Journal::open(disk.clone(), options.clone(), &mut |_, _| {
        note_open();
        Ok(())
    });
    note_open();
    drop(opened.unwrap());

    let kept = Sequence::new(81);
    run_journal(disk.clone(), options.clone(), |journal| {
        journal.release_before(kept);
        expected.insert(append(journal, "last".to_string()), b"last".to_vec());
    });
    assert!(disk.list().unwrap().len() <= 13, "{:?}", disk.list());
    assert!(replay_with(disk.clone(), options) == expected.split_off(&kept));

    assert!((1..=6).contains(&most_open), "{most_open} files were open");
}

#[test]
fn dropping_the_last_handle_ends_the_threads() {
    let directory = TempDir::new().unwrap();
    let disk = Arc::new(RealDisk::open(directory.path()).unwrap());
    let (journal, writer) = Journal::open(disk.clone(), options(), &mut ignore).unwrap();
    let running = writer.spawn().unwrap();
    journal.append_lazily("last words").unwrap();
    drop(journal);
    running.join().unwrap();
    assert_eq!(replay(disk).into_values().collect::<Vec<_>>(), [b"last words"]);
}

#[test]
fn a_directory_is_locked_by_one_disk_at_a_time() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("a/journal");
    let first = RealDisk::open(&path).unwrap();
    let error = RealDisk::open(&path).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
    assert!(
        error
            .to_string()
            .contains("a/journal is in use by another process"),
        "{error}"
    );
    let reader = RealDisk::open_read_only(&path).unwrap();
    assert_eq!(
        reader.create("x").map(drop).unwrap_err().kind(),
        io::ErrorKind::PermissionDenied
    );
    drop(first);
    RealDisk::open(&path).unwrap();
}

#[test]
fn a_real_disk_meets_the_trait_contract() {
    let directory = TempDir::new().unwrap();
    let disk = RealDisk::open(directory.path()).unwrap();
    let file = disk.create("one").unwrap();
    assert_eq!(
        disk.create("one").map(drop).unwrap_err().kind(),
        io::ErrorKind::AlreadyExists
    );
    file.write_at(b"abc", 5).unwrap();
    assert_eq!(file.length().unwrap(), 8);
    let mut bytes = [9; 4];
    file.read_at(&mut bytes, 4).unwrap();
    assert_eq!(&bytes, b"\0abc");
    assert_eq!(
        file.read_at(&mut bytes, 5).unwrap_err().kind(),
        io::ErrorKind::UnexpectedEof
    );
    file.sync_data().and_then(|()| file.sync_all()).unwrap();
    disk.create("two").unwrap();
    disk.rename("one", "two").unwrap();
    disk.sync_directory().unwrap();
    assert_eq!(disk.list().unwrap(), ["two"]);
    assert_eq!(disk.open("two").unwrap().length().unwrap(), 8);
    disk.remove("two").unwrap();
    assert_eq!(
        disk.open("two").map(drop).unwrap_err().kind(),
        io::ErrorKind::NotFound
    );
}
