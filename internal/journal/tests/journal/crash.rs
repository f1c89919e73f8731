//! Power losses and failures at every operation: no acknowledged record is missing, and no other record
//! appears.

use crate::driver::oracle::Oracle;
use crate::driver::{Driver, small};
use unanimo_journal::{OpenError, SimulatedDisk, Step, UnsyncedLoss};

/// The workload between two power losses. It is deterministic, so that each disk operation has the same
/// number in every run.
fn run_workload(disk: &SimulatedDisk, oracle: &mut Oracle) -> Result<(), OpenError> {
    let mut driver = Driver::try_open(disk, small())?;
    oracle.check(&driver, "start of the workload");
    for round in 0..20_u64 {
        let payload = |size: u64| format!("{:x>size$}", oracle.next(), size = size as usize).into_bytes();
        let (short, long) = (payload(20 + round * 3), payload(250 + round % 10 * 97));
        match round % 10 {
            // A group that spans several segments and contains a truncation.
            3 | 8 => {
                oracle.append(&driver, long.clone());
                oracle.append(&driver, long.clone());
                oracle.truncate_after(&driver, oracle.next() - 2, short);
                oracle.append(&driver, long.clone());
                oracle.append(&driver, long);
            }
            // Lazy records: written without a sync, and synced with the next group.
            2 | 6 => {
                oracle.append_lazily(&driver, short);
                step(&mut driver, oracle);
                oracle.append(&driver, long);
            }
            5 | 9 => oracle.release_before(&driver, oracle.next() - 2),
            _ => {
                oracle.append(&driver, short);
                oracle.append(&driver, long);
            }
        }
        // With a single step the next group follows immediately. With more steps the writer first writes a
        // seal, and creates or removes segments.
        let steps = if round % 2 == 0 { 1 } else { 4 };
        for _ in 0..steps {
            step(&mut driver, oracle);
        }
    }
    driver.journal.close();
    for _ in 0..10 {
        step(&mut driver, oracle);
    }
    Ok(())
}

fn step(driver: &mut Driver, oracle: &mut Oracle) {
    driver.writer.step();
    oracle.observe(driver);
}

/// Opens the journal and checks its records. Then appends more, and checks them after another power loss.
fn recover_and_append(disk: &SimulatedDisk, oracle: &mut Oracle, context: &str) {
    let mut driver = Driver::try_open(disk, small()).unwrap_or_else(|error| panic!("{context}: {error}"));
    oracle.check(&driver, context);
    oracle.append(&driver, b"first after the restart".to_vec());
    assert_eq!(driver.settle(), Step::Idle, "{context}");
    oracle.observe(&driver);
    oracle.append(&driver, vec![b'y'; 700]);
    assert_eq!(driver.settle(), Step::Idle, "{context}");
    oracle.observe(&driver);
    assert_eq!(
        oracle.promised(),
        oracle.next() - 1,
        "{context}: appends continue"
    );
    drop(driver);
    disk.crash_losing_everything();
    let driver = Driver::try_open(disk, small()).unwrap_or_else(|error| panic!("{context}, then: {error}"));
    oracle.check(&driver, context);
}

/// A journal with earlier records, so that the workload begins in the middle of a segment.
fn used_journal() -> (SimulatedDisk, Oracle) {
    let (disk, mut oracle) = (SimulatedDisk::new(), Oracle::default());
    run_workload(&disk, &mut oracle).unwrap();
    (disk, oracle)
}

/// Runs the workload with a power loss at each of its operations in turn.
fn for_each_power_loss(mut each: impl FnMut(u64, &SimulatedDisk, &Oracle)) {
    for (disk, oracle) in [(SimulatedDisk::new(), Oracle::default()), used_journal()] {
        let whole = disk.fork();
        run_workload(&whole, &mut oracle.clone()).unwrap();
        let operations = disk.operations()..whole.operations();
        assert!(
            operations.end - operations.start > 80,
            "too few disk operations: {operations:?}"
        );
        for operation in operations {
            let (disk, mut oracle) = (disk.fork(), oracle.clone());
            disk.power_off_at_operation(operation);
            // Ignores the error: the injected fault may hit the recovery with which the workload begins.
            let _ = run_workload(&disk, &mut oracle);
            each(operation, &disk, &oracle);
        }
    }
}

#[test]
fn a_power_loss_at_any_operation_loses_nothing_acknowledged() {
    for_each_power_loss(|operation, disk, oracle| {
        for seed in 0..40 {
            let (disk, mut oracle) = (disk.fork(), oracle.clone());
            disk.crash(seed);
            recover_and_append(&disk, &mut oracle, &format!("off at {operation}, crash {seed}"));
        }
    });
}

#[test]
fn a_killed_process_loses_nothing_it_has_written() {
    for_each_power_loss(|operation, disk, oracle| {
        let (disk, mut oracle) = (disk.fork(), oracle.clone());
        disk.power_on();
        recover_and_append(&disk, &mut oracle, &format!("killed at {operation}"));
    });
}

#[test]
fn a_power_loss_during_recovery_loses_nothing_acknowledged() {
    for_each_power_loss(|operation, disk, oracle| {
        for seed in 0..4 {
            let disk = disk.fork();
            disk.crash(seed);
            let recovered = disk.fork();
            drop(Driver::open(&recovered));
            for second in disk.operations()..recovered.operations() {
                for third in 0..4 {
                    let (disk, mut oracle) = (disk.fork(), oracle.clone());
                    disk.power_off_at_operation(second);
                    assert!(
                        Driver::try_open(&disk, small()).is_err(),
                        "recovery succeeded despite a power loss at operation {second}"
                    );
                    disk.crash(third);
                    let context = format!("off at {operation}, crash {seed}, off at {second}, crash {third}");
                    recover_and_append(&disk, &mut oracle, &context);
                }
            }
        }
    });
}

/// Runs the workload once for each of its syncs or writes, as counted by `count`, and makes that operation
/// fail.
fn for_each_fault(
    count: impl Fn(&SimulatedDisk) -> u64,
    fail: impl Fn(&SimulatedDisk, u64),
    mut each: impl FnMut(u64, &SimulatedDisk, &Oracle),
) {
    for (disk, oracle) in [(SimulatedDisk::new(), Oracle::default()), used_journal()] {
        let whole = disk.fork();
        run_workload(&whole, &mut oracle.clone()).unwrap();
        let faults = count(&whole) - count(&disk);
        assert!(faults > 20, "too few injected faults: {faults}");
        for nth in 1..=faults {
            let (disk, mut oracle) = (disk.fork(), oracle.clone());
            fail(&disk, nth);
            // Ignores the error: the injected fault may hit the recovery with which the workload begins.
            let _ = run_workload(&disk, &mut oracle);
            each(nth, &disk, &oracle);
        }
    }
}

#[test]
fn a_failed_sync_acknowledges_no_lost_record_even_if_it_drops_the_data() {
    for lose in [UnsyncedLoss::Nothing, UnsyncedLoss::Data] {
        for_each_fault(
            SimulatedDisk::syncs,
            |disk, nth| disk.fail_nth_sync(nth, lose),
            |nth, disk, oracle| {
                let (restarted, mut expected) = (disk.fork(), oracle.clone());
                restarted.power_on();
                recover_and_append(
                    &restarted,
                    &mut expected,
                    &format!("sync {nth} failed ({lose:?}), restart"),
                );
                for seed in 0..10 {
                    let (crashed, mut expected) = (disk.fork(), oracle.clone());
                    crashed.crash(seed);
                    recover_and_append(
                        &crashed,
                        &mut expected,
                        &format!("sync {nth} failed ({lose:?}), crash {seed}"),
                    );
                }
            },
        );
    }
}

#[test]
fn recovery_redoes_the_writes_of_a_failed_recovery() {
    for_each_power_loss(|operation, disk, oracle| {
        for nth in 1..=3 {
            let (disk, mut oracle) = (disk.fork(), oracle.clone());
            disk.power_on();
            disk.fail_nth_sync(nth, UnsyncedLoss::Data);
            let first = Driver::try_open(&disk, small()).map(drop);
            disk.power_on();
            let context = format!("killed at {operation}, recovery {first:?} at sync {nth}");
            recover_and_append(&disk, &mut oracle, &context);
        }
    });
}

#[test]
fn a_failed_write_acknowledges_no_lost_record() {
    for errno in [SimulatedDisk::EIO, SimulatedDisk::ENOSPC] {
        for_each_fault(
            SimulatedDisk::writes,
            |disk, nth| disk.fail_nth_write(nth, errno),
            |nth, disk, oracle| {
                let (restarted, mut expected) = (disk.fork(), oracle.clone());
                restarted.power_on();
                recover_and_append(
                    &restarted,
                    &mut expected,
                    &format!("write {nth} failed ({errno}), restart"),
                );
                for seed in 0..10 {
                    let (crashed, mut expected) = (disk.fork(), oracle.clone());
                    crashed.crash(seed);
                    recover_and_append(
                        &crashed,
                        &mut expected,
                        &format!("write {nth} failed ({errno}), crash {seed}"),
                    );
                }
            },
        );
    }
}

/// The first recovery zeroes a torn record, but the sync fails, and the zeros are only in the page cache. The
/// record must not reappear after records that are acknowledged later.
#[test]
fn a_torn_record_does_not_reappear_if_the_sync_of_its_zeros_failed() {
    let mut tried = 0;
    for seed in 0..600 {
        let disk = SimulatedDisk::new();
        let mut driver = Driver::open(&disk);
        driver.append("first");
        driver.settle();
        // A torn group of two records: the first one is missing on disk, and the second one is complete.
        driver.journal.append(vec![b'a'; 1368], |_| ()).unwrap();
        driver.journal.append(vec![b'b'; 600], |_| ()).unwrap();
        disk.power_off_at_operation(disk.operations() + 1);
        driver.writer.step();
        disk.crash(seed);
        let bytes = disk.contents(crate::driver::FIRST_SEGMENT).unwrap();
        let second_is_there = bytes[1536..1540] != [0; 4];
        if !second_is_there || Driver::open(&disk.fork()).replayed.len() != 1 {
            continue;
        }
        disk.fail_nth_sync(1, UnsyncedLoss::Data);
        assert!(Driver::try_open(&disk, small()).is_err());
        disk.power_on();
        // If the first record is appended again, the stale second record would be a valid continuation.
        let mut driver = Driver::open(&disk);
        driver
            .journal
            .append(vec![b'a'; 1368], |durable| durable.unwrap())
            .unwrap();
        assert!(matches!(driver.writer.step(), Step::Wrote { durable: true, .. }));
        disk.crash_losing_everything();
        let replayed = Driver::open(&disk).replayed;
        assert_eq!(replayed.len(), 2, "seed {seed}");
        tried += 1;
    }
    assert!(tried > 10, "only {tried} crashes kept only the second record");
}
