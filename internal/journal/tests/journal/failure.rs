//! Tests of refused calls, and of fail stop after a disk error.

use std::sync::{Arc, Mutex};

use crate::driver::{Driver, open, small};
use futures::FutureExt;
use unanimo_journal::{
    AppendError, Journal, OpenError, Options, ReadError, Sequence, SimulatedDisk, Step, UnsyncedLoss,
};

fn at(number: u64) -> Sequence {
    Sequence::new(number)
}

#[test]
fn reading_a_damaged_record_fails() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    driver.append("precious");
    driver.settle();
    disk.flip_bit(crate::driver::FIRST_SEGMENT, 64 + 32 + 32 + 3, 0);
    let error = driver.journal.read(at(1)).unwrap_err();
    assert!(matches!(error, ReadError::Damaged { offset: 96, .. }), "{error}");
}

#[test]
fn an_append_above_a_limit_is_refused_without_effect() {
    let options = Options {
        max_record_bytes: 100,
        max_queued_bytes: 300,
        ..small()
    };
    let mut driver = Driver::open_with(&SimulatedDisk::new(), options);
    let error = driver.journal.append_lazily(vec![0; 101]).unwrap_err();
    assert!(matches!(
        error,
        AppendError::TooLarge {
            length: 101,
            max: 100,
            ..
        }
    ));
    assert!(error.is_definite());
    driver.append(&"x".repeat(100));
    driver.append(&"x".repeat(100));
    let error = driver.journal.append_lazily(vec![0; 100]).unwrap_err();
    assert!(
        matches!(
            error,
            AppendError::Full {
                queued: 280,
                max: 300,
                ..
            }
        ),
        "{error}"
    );
    driver.settle();
    assert_eq!(driver.append("room again"), at(3));
}

#[test]
fn a_failed_sync_is_final() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    driver.append("one");
    driver.settle();
    let failures = Arc::new(Mutex::new(Vec::new()));
    let hook = Arc::clone(&failures);
    driver
        .journal
        .on_failure(move |failed| hook.lock().unwrap().push(failed));
    disk.fail_nth_sync(1, UnsyncedLoss::Data);
    driver.append("two");
    driver.append("three");
    assert_eq!(driver.writer.step(), Step::Failed);
    let before = disk.operations();

    assert_eq!(
        (driver.acknowledged(), driver.failed()),
        (vec![at(1)], vec![at(2), at(3)])
    );
    let Err(AppendError::Failed(failed)) = driver.journal.append_lazily("four") else {
        panic!()
    };
    assert_eq!(
        (failed.operation(), failed.file()),
        ("sync", crate::driver::FIRST_SEGMENT)
    );
    assert_eq!(failed.raw_os_error(), Some(SimulatedDisk::EIO));
    assert!(failed.to_string().contains("test journal"), "{failed}");
    assert_eq!(failures.lock().unwrap().len(), 1);
    assert_eq!(driver.writer.step(), Step::Failed);
    assert_eq!(
        disk.operations(),
        before,
        "disk operation retried after a failure"
    );

    let late = Arc::clone(&failures);
    driver
        .journal
        .on_failure(move |failed| late.lock().unwrap().push(failed));
    assert_eq!(failures.lock().unwrap().len(), 2, "a late hook runs immediately");
}

#[test]
fn enospc_is_reported_as_storage_full() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    disk.fail_nth_write(1, SimulatedDisk::ENOSPC);
    driver.append("one");
    assert_eq!(driver.writer.step(), Step::Failed);
    let Err(AppendError::Failed(failed)) = driver.journal.append_lazily("two") else {
        panic!()
    };
    assert_eq!(
        (failed.operation(), failed.kind()),
        ("write", std::io::ErrorKind::StorageFull)
    );
}

#[test]
fn dropping_the_writer_fails_the_journal() {
    let Driver { journal, writer, .. } = Driver::open(&SimulatedDisk::new());
    let (_, durable) = journal.append_durable("lost").unwrap();
    drop(writer);
    assert!(durable.now_or_never().unwrap().is_err());
    assert!(matches!(
        journal.append_lazily("late"),
        Err(AppendError::Failed(_))
    ));
}

#[test]
fn the_owner_may_refuse_a_record_at_replay() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    driver.append("strange");
    driver.settle();
    driver.close();
    let mut refuse = |_: Sequence, _: &[u8]| Err("no such record".into());
    let error = Journal::open(Arc::new(disk), small(), &mut refuse).err().unwrap();
    assert!(matches!(error, OpenError::Refused { .. }));
    assert!(
        error
            .to_string()
            .contains("record 1 of the test journal was refused at replay: no such record")
    );
}

#[test]
fn invalid_options_are_refused() {
    for wrong in [
        Options {
            segment_bytes: 4088,
            ..small()
        },
        Options {
            segment_bytes: 5001,
            ..small()
        },
        Options {
            max_record_bytes: 4000,
            ..small()
        },
        Options {
            max_queued_bytes: 100,
            ..small()
        },
        Options {
            name: "a/b",
            ..small()
        },
    ] {
        let error = open(&SimulatedDisk::new(), wrong).err().unwrap();
        assert!(matches!(error, OpenError::Options { .. }), "{error}");
    }
}
