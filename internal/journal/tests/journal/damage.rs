//! Damage to a sealed journal either is harmless, or makes recovery fail. No record is lost silently.

use crate::driver::{Driver, FIRST_SEGMENT, Records, SECOND_SEGMENT, open, small};
use unanimo_journal::{Disk, FrameKind, OpenError, Sequence, SimulatedDisk, Step, inspect};

/// A disk with a journal, and the records that it must replay.
struct Image {
    disk: SimulatedDisk,
    records: Records,
}

/// A journal with every kind of frame, idle in the middle of its third segment. The first segment was
/// released.
fn running_journal() -> (Driver, Image) {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for number in 0..17 {
        driver.append(&format!("{number:0>300}"));
        if number % 3 == 0 {
            driver.settle();
        }
    }
    driver.settle();
    driver.journal.release_before(Sequence::new(12));
    driver.truncate_after(Sequence::new(16), "after sixteen");
    for number in 0..13 {
        driver.append(&"odd length ".repeat(20 + number));
    }
    driver.settle();
    driver.append("");
    driver.append("last");
    assert_eq!(driver.settle(), Step::Idle);
    let records = open(&disk.fork(), small()).unwrap().2;
    assert_eq!(
        records.len(),
        5 + 1 + 13 + 2,
        "released and truncated records stay removed"
    );
    assert_eq!(
        disk.list().unwrap().len(),
        3,
        "two segments in use, one preallocated: {:?}",
        disk.list()
    );
    (driver, Image { disk, records })
}

fn images() -> [Image; 2] {
    let (_driver, idle) = running_journal();
    let (driver, closed) = running_journal();
    driver.close();
    [
        Image {
            disk: idle.disk.fork(),
            ..idle
        },
        closed,
    ]
}

/// Opens a damaged copy. True if the journal has all records, false if recovery returns an error.
fn opens_whole(disk: &SimulatedDisk, records: &Records, context: &str) -> bool {
    match open(disk, small()) {
        Ok((.., replayed)) => {
            assert!(replayed == *records, "{context}: opened without all records");
            true
        }
        Err(error) => {
            let known = matches!(
                error,
                OpenError::Damaged { .. }
                    | OpenError::UnusableSegment { .. }
                    | OpenError::MissingSegment { .. }
            );
            assert!(known, "{context}: {error}");
            assert!(
                error.to_string().contains("Restore this node"),
                "{context}: {error}"
            );
            false
        }
    }
}

/// The bytes of a segment whose damage must be detected: its header, and its frames without their padding.
/// Seals are excluded, because the next group overwrites them.
fn protected_bytes(disk: &SimulatedDisk, file: &str) -> Vec<bool> {
    let inspection = inspect(disk).unwrap();
    let segment = inspection
        .segments
        .iter()
        .find(|segment| segment.file == file)
        .unwrap();
    let mut protected = vec![false; segment.length as usize];
    protected[..64].fill(true);
    for frame in segment
        .frames
        .iter()
        .filter(|frame| frame.kind != Some(FrameKind::Seal))
    {
        let body = frame.length + frame.position.map_or(0, |_| 8);
        protected[frame.offset as usize..(frame.offset + 32 + body) as usize].fill(true);
    }
    protected
}

#[test]
fn every_flipped_bit_is_refused_or_harmless() {
    for image in images() {
        for file in image.disk.list().unwrap() {
            let protected = protected_bytes(&image.disk, &file);
            for (offset, protected) in protected.into_iter().enumerate() {
                // For an unprotected byte, flipping one bit is enough.
                let bits = if protected {
                    0..8
                } else {
                    offset as u8 % 8..offset as u8 % 8 + 1
                };
                for bit in bits {
                    let disk = image.disk.fork();
                    disk.flip_bit(&file, offset as u64, bit);
                    let context = format!("{file}: bit {bit} of byte {offset}");
                    assert_eq!(
                        opens_whole(&disk, &image.records, &context),
                        !protected,
                        "{context}"
                    );
                }
            }
        }
    }
}

#[test]
fn every_truncated_file_is_refused() {
    for image in images() {
        for file in image.disk.list().unwrap() {
            for length in 0..4096 {
                let disk = image.disk.fork();
                disk.truncate(&file, length);
                assert!(
                    !opens_whole(&disk, &image.records, &file),
                    "{file} cut to {length}"
                );
            }
        }
    }
}

#[test]
fn a_missing_segment_is_detected_unless_last_and_unused() {
    for image in images() {
        let files = image.disk.list().unwrap();
        for (position, file) in files.iter().enumerate() {
            let disk = image.disk.fork();
            disk.remove(file).unwrap();
            let unused = position == files.len() - 1;
            assert_eq!(opens_whole(&disk, &image.records, file), unused, "without {file}");
        }
    }
}

#[test]
fn the_previous_seal_reveals_a_missing_newest_segment() {
    for image in images() {
        let files = image.disk.list().unwrap();
        let disk = image.disk.fork();
        for file in &files[1..] {
            disk.remove(file).unwrap();
        }
        let error = open(&disk, small()).err().unwrap();
        assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    }
}

#[test]
fn every_zeroed_sector_before_the_last_is_refused() {
    let [image, _] = images();
    for file in image.disk.list().unwrap() {
        let protected = protected_bytes(&image.disk, &file);
        let until = protected.iter().rposition(|protected| *protected).unwrap_or(0);
        for sector in 0..until / 512 {
            let mut bytes = image.disk.contents(&file).unwrap();
            bytes[sector * 512..][..512].fill(0);
            let disk = image.disk.fork();
            disk.put(&file, &bytes);
            let context = format!("{file}: sector {sector}");
            assert!(!opens_whole(&disk, &image.records, &context), "{context}");
        }
    }
}

#[test]
fn a_misplaced_segment_is_refused() {
    let [image, _] = images();
    let files = image.disk.list().unwrap();
    for (from, to) in [(0, 1), (1, 0), (2, 1), (2, 0), (0, 2)] {
        let disk = image.disk.fork();
        disk.put(&files[to], &image.disk.contents(&files[from]).unwrap());
        assert!(
            !opens_whole(&disk, &image.records, "misplaced"),
            "{} in {}",
            files[from],
            files[to]
        );
    }
}

#[test]
fn a_segment_of_another_journal_is_refused() {
    let journal = |text: &str| {
        let disk = SimulatedDisk::new();
        let mut driver = Driver::open(&disk);
        for _ in 0..6 {
            driver.append(&text.repeat(1000));
            driver.settle();
        }
        driver.close();
        disk
    };
    let (ours, theirs) = (journal("a"), journal("b"));
    for file in [FIRST_SEGMENT, SECOND_SEGMENT] {
        let disk = ours.fork();
        disk.put(file, &theirs.contents(file).unwrap());
        let error = open(&disk, small()).err().unwrap();
        assert!(matches!(error, OpenError::Damaged { .. }), "{file}: {error}");
    }
}

#[test]
fn foreign_segments_are_refused_and_other_files_are_ignored() {
    let [image, _] = images();
    for name in [
        "other-journal-0000000000000001.segment",
        "copy.segment",
        "x.segment.new",
    ] {
        let disk = image.disk.fork();
        disk.put(name, b"");
        let error = open(&disk, small()).err().unwrap();
        assert!(
            matches!(&error, OpenError::ForeignFile { file, .. } if file == name),
            "{error}"
        );
    }
    let disk = image.disk.fork();
    disk.put("README", b"");
    assert!(opens_whole(&disk, &image.records, "a README"));
}

#[test]
fn unfinished_segments_are_removed() {
    let [image, _] = images();
    let unfinished = "test-journal-00000000000000ff.segment.new";
    image.disk.put(unfinished, &[1; 100]);
    assert!(opens_whole(&image.disk, &image.records, "unfinished"));
    assert_eq!(image.disk.contents(unfinished), None);
}

#[test]
fn the_damage_error_names_location_and_remedy() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for text in ["one", "two", "three"] {
        driver.append(text);
    }
    driver.settle();
    driver.close();
    // The records are at the offsets 96, 136 and 176.
    disk.flip_bit(FIRST_SEGMENT, 136 + 32, 0);
    let error = open(&disk, small()).err().unwrap();
    assert_eq!(
        error.to_string(),
        "the test journal is damaged: test-journal-0000000000000001.segment holds no valid record at offset 136, \
         after record 1, but test-journal-0000000000000001.segment shows at offset 216 that record 3 was durable. \
         Restore this node from its peers or from a replica; never delete or edit the file."
    );
}

#[test]
fn a_refusal_leaves_the_disk_unchanged() {
    let [image, _] = images();
    image.disk.flip_bit(&image.disk.list().unwrap()[0], 100, 0);
    let before = image.disk.operations();
    assert!(!opens_whole(&image.disk, &image.records, "flipped"));
    assert_eq!(image.disk.operations(), before);
}

#[test]
fn the_seal_of_a_closed_journal_is_durable() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    driver.append("one");
    driver.settle();
    driver.close();
    disk.crash_losing_everything();
    disk.flip_bit(FIRST_SEGMENT, 96 + 32, 0);
    let error = open(&disk, small()).err().unwrap();
    assert!(matches!(error, OpenError::Damaged { offset: 96, .. }), "{error}");
}

#[test]
fn a_foreign_record_is_refused_despite_a_valid_checksum() {
    let history = |first: &str, second: &str| {
        let disk = SimulatedDisk::new();
        let mut driver = Driver::open(&disk);
        driver.append(first);
        driver.append(second);
        driver.settle();
        driver.close();
        disk.contents(FIRST_SEGMENT).unwrap()
    };
    let (mut ours, theirs) = (history("one", "two"), history("eno", "owt"));
    // The second records of both journals have the same position and address, so the copied frame has a valid
    // checksum.
    ours[136..176].copy_from_slice(&theirs[136..176]);
    let disk = SimulatedDisk::new();
    disk.put(FIRST_SEGMENT, &ours);
    let error = open(&disk, small()).err().unwrap();
    assert!(matches!(error, OpenError::Damaged { offset: 136, .. }), "{error}");
}

/// Two synced groups without a seal, as after a crash between sync and seal.
fn unsealed_journal() -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open(&disk);
    for text in ["one", "two"] {
        driver.append(text);
        assert!(matches!(driver.writer.step(), Step::Wrote { durable: true, .. }));
    }
    assert_eq!(driver.acknowledged().len(), 2);
    disk.power_on();
    disk
}

#[test]
fn a_later_group_proves_an_earlier_one_durable() {
    let disk = unsealed_journal();
    disk.flip_bit(FIRST_SEGMENT, 96 + 32, 0);
    assert!(matches!(
        open(&disk, small()).err().unwrap(),
        OpenError::Damaged { offset: 96, .. }
    ));
}

#[test]
fn damage_to_an_unsealed_last_group_looks_like_a_torn_tail() {
    // The only undetected loss. It requires both a power loss and damage to the last group.
    let disk = unsealed_journal();
    disk.flip_bit(FIRST_SEGMENT, 136 + 32, 0);
    assert_eq!(open(&disk, small()).unwrap().2.len(), 1);
}

#[test]
fn recovery_seals_the_records_so_that_later_damage_is_detected() {
    let disk = unsealed_journal();
    assert_eq!(open(&disk, small()).unwrap().2.len(), 2);
    disk.crash_losing_everything();
    disk.flip_bit(FIRST_SEGMENT, 136 + 32, 0);
    assert!(matches!(
        open(&disk, small()).err().unwrap(),
        OpenError::Damaged { offset: 136, .. }
    ));
}

#[test]
fn a_torn_tail_is_zeroed_before_the_next_append() {
    let disk = unsealed_journal();
    // A remnant of a torn group: a valid frame that would continue the journal if the record before it was
    // appended again.
    let mut driver = Driver::open(&disk);
    driver.append("aaa");
    driver.append("bbb");
    driver.writer.step();
    disk.flip_bit(FIRST_SEGMENT, 176 + 32, 0);
    disk.power_on();
    // There is no proof that the two new records were durable, so recovery removes them.
    let mut driver = Driver::open(&disk);
    assert_eq!(driver.replayed.len(), 2);
    assert!(
        disk.contents(FIRST_SEGMENT).unwrap()[176 + 32..]
            .iter()
            .all(|byte| *byte == 0),
        "only the seal is left"
    );
    driver.append("aaa");
    driver.settle();
    driver.close();
    assert_eq!(
        open(&disk, small()).unwrap().2.len(),
        3,
        "torn records stay removed"
    );
}
