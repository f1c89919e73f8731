//! Truncation, release, and the size and preallocation of segments.

use crate::driver::{Driver, small, texts};
use unanimo_journal::{Options, ReadError, Sequence, SimulatedDisk};

fn at(number: u64) -> Sequence {
    Sequence::new(number)
}

#[test]
fn truncated_records_are_gone_before_and_after_reopening() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for text in ["a", "b", "c"] {
        driver.append(text);
    }
    assert_eq!(driver.truncate_after(at(1), "d"), at(4));
    assert!(matches!(
        driver.journal.read(at(2)),
        Err(ReadError::Truncated { .. })
    ));
    assert_eq!(driver.journal.read(at(4)).unwrap(), "d");
    driver.append("e");
    driver.settle();
    assert_eq!(driver.journal.read(at(4)).unwrap(), "d");
    driver.close();

    let reopened = Driver::open(&disk);
    assert_eq!(texts(&reopened.replayed), ["1 a", "4 d", "5 e"]);
    assert!(matches!(
        reopened.journal.read(at(3)),
        Err(ReadError::Truncated { .. })
    ));
}

#[test]
fn released_segments_are_removed_permanently() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for number in 1..=40 {
        driver.append(&format!("{number:0400}"));
    }
    driver.settle();
    let before = disk.contents(crate::driver::FIRST_SEGMENT);
    assert!(before.is_some());
    driver.journal.release_before(at(25));
    assert!(matches!(
        driver.journal.read(at(24)),
        Err(ReadError::Released { .. })
    ));
    driver.settle();
    assert_eq!(disk.contents(crate::driver::FIRST_SEGMENT), None);
    assert_eq!(driver.journal.first(), at(25));
    assert_eq!(driver.journal.read(at(25)).unwrap(), format!("{:0400}", 25));
    driver.close();

    let reopened = Driver::open(&disk);
    assert_eq!(
        reopened.replayed.first().map(|(sequence, _)| *sequence),
        Some(at(25))
    );
    assert_eq!(reopened.replayed.len(), 16);
}

#[test]
fn a_release_inside_a_segment_removes_nothing_and_writes_nothing() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    driver.append("one");
    driver.append("two");
    driver.settle();
    let before = disk.operations();
    driver.journal.release_before(at(2));
    driver.settle();
    assert_eq!(disk.operations(), before);
    assert_eq!(driver.journal.first(), at(2));
}

#[test]
fn a_release_keeps_the_segment_with_its_own_frame() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for size in [2000, 1000, 2000, 1700] {
        driver.append(&"x".repeat(size));
    }
    driver.settle();
    // Releases all records so far. This frees the first segment, and the release frame is written to the
    // second one.
    driver.journal.release_before(at(5));
    driver.settle();
    assert_eq!(disk.contents(crate::driver::FIRST_SEGMENT), None);
    // The next record begins the third segment. The second segment holds only released records and the
    // release frame.
    driver.append(&"x".repeat(1000));
    driver.settle();
    drop(driver);
    disk.crash_losing_everything();
    let mut driver = Driver::open(&disk);
    assert_eq!(driver.replayed.len(), 1);
    driver.settle();
    assert_eq!(
        disk.contents(crate::driver::SECOND_SEGMENT),
        None,
        "the released second segment was not removed after the restart"
    );
    drop(driver);
    disk.crash_losing_everything();
    assert_eq!(Driver::open(&disk).replayed.len(), 1);
}

#[test]
fn positions_continue_after_all_records_are_released() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for _ in 0..30 {
        driver.append(&"x".repeat(300));
    }
    driver.journal.release_before(at(1000));
    driver.settle();
    driver.close();
    let reopened = Driver::open(&disk);
    assert_eq!(reopened.replayed, []);
    assert_eq!(reopened.append("next"), at(31));
}

#[test]
fn the_next_segment_is_preallocated() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    driver.append(&"x".repeat(1000));
    driver.settle();
    assert_eq!(
        disk.contents(crate::driver::SECOND_SEGMENT),
        None,
        "preallocated before the first segment was half full"
    );
    driver.append(&"x".repeat(1000));
    driver.settle();
    assert!(disk.contents(crate::driver::SECOND_SEGMENT).is_some());
    let before = disk.operations();
    for _ in 0..2 {
        driver.append(&"x".repeat(1000));
    }
    driver.writer.step();
    assert_eq!(
        disk.operations() - before,
        5,
        "two writes, two syncs and the closing seal: no segment is created inline"
    );
}

#[test]
fn the_largest_record_fits_a_segment() {
    let most = Options {
        max_record_bytes: 4096 - 64 - 32 - 32 - 40 - 7,
        ..small()
    };
    let mut driver = Driver::open_with(&SimulatedDisk::new(), most.clone());
    for _ in 0..3 {
        driver.append(&"x".repeat(most.max_record_bytes as usize));
    }
    driver.truncate_after(at(1), &"y".repeat(most.max_record_bytes as usize));
    driver.settle();
    assert_eq!(driver.acknowledged().len(), 4);
}

#[test]
fn the_size_of_segments_may_change() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for _ in 0..3 {
        driver.append(&"x".repeat(1000));
    }
    driver.settle();
    driver.close();
    let larger = Options {
        segment_bytes: 8192,
        max_record_bytes: 6000,
        ..small()
    };
    let mut driver = Driver::open_with(&disk, larger.clone());
    driver.append(&"y".repeat(6000));
    driver.settle();
    driver.close();
    assert_eq!(disk.contents(crate::driver::SECOND_SEGMENT).unwrap().len(), 8192);
    assert_eq!(Driver::open_with(&disk, larger).replayed.len(), 4);
    assert_eq!(Driver::open(&disk).replayed.len(), 4);
}
