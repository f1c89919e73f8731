//! Recovery with a replay hint replays the same wanted records as a full recovery, after any disk fault.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::driver::{Driver, Records, open, small};
use unanimo_journal::{
    DeferredCheck, Disk, FrameKind, Journal, OpenError, Options, ReplayHint, Sequence, SimulatedDisk, Step,
    Writer, inspect,
};

fn replayed_only() -> Options {
    Options {
        reads_back: false,
        ..small()
    }
}

/// A replay hint that owns its data.
#[derive(Clone, Debug)]
struct Hint {
    from: Sequence,
    also: BTreeSet<Sequence>,
    released: Sequence,
    landmark: Sequence,
    payload: Vec<u8>,
}

impl Hint {
    fn wants(&self, sequence: Sequence) -> bool {
        sequence >= self.from || self.also.contains(&sequence)
    }

    fn open(&self, disk: &SimulatedDisk) -> Result<(Journal, Writer, Records), OpenError> {
        let (journal, writer, _, replayed) = self.open_deferred(disk)?;
        Ok((journal, writer, replayed))
    }

    /// As `open`, but leaves the deferred verification to the caller.
    fn open_deferred(
        &self,
        disk: &SimulatedDisk,
    ) -> Result<(Journal, Writer, DeferredCheck, Records), OpenError> {
        let recognise = |payload: &[u8]| payload == self.payload;
        let hint = ReplayHint {
            from: self.from,
            also: self.also.clone(),
            released: self.released,
            landmark: self.landmark,
            recognise: &recognise,
        };
        let mut replayed = Records::new();
        let mut replay = |sequence, payload: &[u8]| {
            replayed.push((sequence, payload.to_vec()));
            Ok(())
        };
        let disk = Arc::new(disk.clone());
        let (journal, writer, unread) =
            Journal::open_as_known(disk, replayed_only(), Some(&hint), &mut replay)?;
        Ok((journal, writer, unread, replayed))
    }
}

/// The owner's state over all restarts: the payloads that it has appended, and its replay hints.
#[derive(Clone, Default)]
struct Owner {
    payloads: Vec<Vec<u8>>,
    hints: Vec<Hint>,
}

impl Owner {
    fn append(&mut self, driver: &Driver, size: usize) {
        let payload = format!("{:x>size$}", driver.journal.next().get()).into_bytes();
        if driver.journal.append(payload.clone(), |_| ()).is_ok() {
            self.payloads.push(payload);
        }
    }

    /// Takes a replay hint that covers the durable records, and asks for the replay of a few earlier records.
    /// If the landmark is already released, `released` alternates by round between the journal's first
    /// position and the landmark.
    fn take_hint(&mut self, driver: &Driver, round: u64) {
        let (durable, first) = (driver.journal.durable(), driver.journal.first());
        let landmark = Sequence::new(durable.get().saturating_sub(round % 3));
        if landmark == Sequence::BEFORE_FIRST {
            return;
        }
        let released = if round.is_multiple_of(2) {
            first
        } else {
            first.min(landmark)
        };
        let earlier = |back: u64| {
            let earlier = Sequence::new(landmark.get().saturating_sub(back));
            earlier.max(first).min(landmark)
        };
        self.hints.push(Hint {
            from: earlier(round % 4),
            also: [earlier(7), earlier(11 + round)].into(),
            released,
            landmark,
            payload: self.payloads[landmark.get() as usize - 1].clone(),
        });
    }
}

/// The workload between two power losses. A group spans up to four segments.
fn run_workload(disk: &SimulatedDisk, owner: &mut Owner) -> Result<(), OpenError> {
    let mut driver = Driver::try_open(disk, replayed_only())?;
    owner.payloads.truncate(driver.journal.next().get() as usize - 1);
    for round in 0..16_u64 {
        for number in 0..=round % 5 {
            owner.append(&driver, 30 + (round * 7 + number * 5) as usize % 20 * 95);
        }
        for _ in 0..=round % 3 {
            driver.writer.step();
        }
        owner.take_hint(&driver, round);
        let durable = driver.journal.durable();
        if round % 4 == 3 {
            driver.journal.release_before(Sequence::new(durable.get() / 2));
        }
        if round == 4 || round == 7 {
            // Releases all records. The journal writes a release frame only if that frees a whole segment.
            driver.journal.release_before(durable.next());
            owner.take_hint(&driver, round);
        }
    }
    driver.journal.close();
    driver.settle();
    Ok(())
}

/// Compares recovery with this hint to a full recovery. False if the hint is outdated.
fn compare(disk: &SimulatedDisk, hint: &Hint, context: &str) -> bool {
    let (whole, _, all) =
        open(&disk.fork(), replayed_only()).unwrap_or_else(|error| panic!("{context}: {error}"));
    let disk = disk.fork();
    let (journal, mut writer, replayed) = match hint.open(&disk) {
        Ok(opened) => opened,
        Err(OpenError::Unfamiliar { .. }) => {
            assert!(
                whole.first() > hint.landmark || hint.released > hint.landmark.next(),
                "{context}: {hint:?} is not accepted"
            );
            return false;
        }
        Err(error) => panic!("{context}: {error}"),
    };
    assert!(
        whole.first().max(hint.released) <= hint.landmark.next(),
        "{context}: {hint:?} was accepted although records after its landmark were released"
    );
    // The journal may not have written a frame for every release.
    let wanted: Records = all
        .into_iter()
        .filter(|(sequence, _)| hint.wants(*sequence) && *sequence >= hint.released)
        .collect();
    assert!(replayed == wanted, "{context}: {hint:?}");
    assert_eq!(
        (journal.next(), journal.durable()),
        (whole.next(), whole.durable()),
        "{context}"
    );
    // The journal accepts appends, and is valid afterwards.
    let sequence = journal
        .append("first after the restart", |durable| durable.unwrap())
        .unwrap();
    while journal.durable() < sequence {
        writer.step();
    }
    disk.crash_losing_everything();
    let (.., again) = open(&disk, replayed_only()).unwrap_or_else(|error| panic!("{context}, then: {error}"));
    assert_eq!(
        again.last().unwrap(),
        &(sequence, b"first after the restart".to_vec()),
        "{context}"
    );
    true
}

#[test]
fn after_a_power_loss_at_any_operation_all_wanted_records_are_replayed() {
    let (used, mut owner) = (SimulatedDisk::new(), Owner::default());
    run_workload(&used, &mut owner).unwrap();
    let whole = used.fork();
    run_workload(&whole, &mut owner.clone()).unwrap();
    let (mut accepted, mut outdated) = (0, 0);
    for operation in used.operations()..whole.operations() {
        let (disk, mut owner) = (used.fork(), owner.clone());
        disk.power_off_at_operation(operation);
        // Ignores the error: the injected fault may hit the recovery with which the workload begins.
        let _ = run_workload(&disk, &mut owner);
        for seed in 0..6 {
            let disk = disk.fork();
            match seed {
                0 => disk.power_on(),
                1 => disk.crash_losing_everything(),
                seed => disk.crash(seed),
            }
            // Tries the last hint and an earlier one, because the hint that an owner has stored may be older
            // than its journal.
            let last = owner.hints.len() - 1;
            for number in [last, last - (operation + seed) as usize % last] {
                let context = format!("off at {operation}, crash {seed}, hint {number}");
                match compare(&disk, &owner.hints[number], &context) {
                    true => accepted += 1,
                    false => outdated += 1,
                }
            }
        }
    }
    assert!(
        accepted > 1000 && outdated > 10,
        "{accepted} accepted, {outdated} outdated"
    );
}

/// A journal of many segments, and a hint that was taken near its end.
fn journal_with_many_segments() -> (SimulatedDisk, Hint, Records) {
    let (disk, mut owner) = (SimulatedDisk::new(), Owner::default());
    run_workload(&disk, &mut owner).unwrap();
    let records = open(&disk.fork(), replayed_only()).unwrap().2;
    let landmark = records[records.len() - 3].clone();
    let hint = Hint {
        from: landmark.0,
        also: [records[4].0].into(),
        released: records[0].0,
        landmark: landmark.0,
        payload: landmark.1,
    };
    (disk, hint, records)
}

/// The index of the segment with this record.
fn segment_of(disk: &SimulatedDisk, sequence: Sequence) -> usize {
    let has = |frame: &unanimo_journal::InspectedFrame| {
        frame.kind == Some(FrameKind::Record) && frame.sequence == sequence
    };
    let segments = inspect(disk).unwrap().segments;
    segments
        .iter()
        .position(|segment| segment.frames.iter().any(has))
        .unwrap()
}

#[test]
fn damage_is_refused_in_read_segments_and_deferred_in_skipped_ones() {
    let (disk, hint, records) = journal_with_many_segments();
    let wanted: Records = records
        .into_iter()
        .filter(|(sequence, _)| hint.wants(*sequence))
        .collect();
    let files = disk.list().unwrap();
    let (also, from) = (
        segment_of(&disk, *hint.also.first().unwrap()),
        segment_of(&disk, hint.from),
    );
    assert!(
        also > 0 && also + 2 < from,
        "unsuitable hint: segments {also} and {from} of {files:?}"
    );
    let segments = inspect(&disk).unwrap().segments;
    let (mut refused, mut deferred) = (0, 0);
    for (number, segment) in segments.iter().enumerate() {
        let is_read = number == also || number + 1 >= from;
        // One byte of each frame is enough, because the checksum covers all of them.
        for frame in &segment.frames {
            let disk = disk.fork();
            disk.flip_bit(&segment.file, frame.offset + 20, 3);
            let is_first = frame.kind == Some(FrameKind::Begin);
            let context = format!("{}: {frame}", segment.file);
            let is_whole = open(&disk.fork(), replayed_only()).is_ok();
            let before = disk.operations();
            match hint.open(&disk) {
                Ok((.., replayed)) => {
                    assert!(replayed == wanted, "{context}");
                    assert!(
                        is_whole || !(is_read || is_first),
                        "{context}: damage not detected"
                    );
                    deferred += usize::from(!is_whole);
                }
                Err(error) => {
                    assert!(!is_whole && (is_read || is_first), "{context}: {error}");
                    assert_eq!(disk.operations(), before, "{context}: the disk was modified");
                    refused += 1;
                }
            }
        }
    }
    assert!(
        refused > 10 && deferred > 10,
        "{refused} refused, {deferred} deferred"
    );
    // Earlier segments may be missing, because they were released.
    let oldest = segment_of(&disk, hint.released);
    for (number, file) in files.iter().enumerate().take(from).skip(oldest) {
        let disk = disk.fork();
        disk.remove(file).unwrap();
        let error = hint
            .open(&disk)
            .err()
            .unwrap_or_else(|| panic!("opened without {file}"));
        assert!(
            matches!(error, OpenError::MissingSegment { .. }),
            "{number}: {error}"
        );
    }
}

#[test]
fn the_previous_segments_seal_proves_wanted_records_durable() {
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open_with(&disk, replayed_only());
    for size in [1900, 1950, 100, 100] {
        driver.append(&"x".repeat(size));
    }
    assert!(matches!(driver.writer.step(), Step::Wrote { durable: true, .. }));
    disk.power_on();
    let hint = Hint {
        from: Sequence::new(3),
        also: BTreeSet::new(),
        released: Sequence::FIRST,
        landmark: Sequence::new(3),
        payload: vec![b'x'; 100],
    };
    assert_eq!(
        (segment_of(&disk, Sequence::new(2)), segment_of(&disk, hint.from)),
        (0, 1)
    );
    assert_eq!(hint.open(&disk.fork()).unwrap().2.len(), 2);
    let last = inspect(&disk).unwrap().segments[1].frames.last().unwrap().offset;
    disk.flip_bit(crate::driver::SECOND_SEGMENT, last + 32, 0);
    let error = hint.open(&disk).err().unwrap();
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

#[test]
fn a_hint_of_another_journal_is_refused_and_nothing_is_changed() {
    let (disk, hint, _) = journal_with_many_segments();
    let other = Hint {
        payload: b"theirs".to_vec(),
        ..hint
    };
    let before = disk.operations();
    let error = other.open(&disk).err().unwrap();
    assert!(matches!(error, OpenError::Unfamiliar { .. }), "{error}");
    assert_eq!(disk.operations(), before);
}

#[test]
fn the_deferred_check_finds_damaged_records() {
    let (disk, hint, _) = journal_with_many_segments();
    let check = |disk: &SimulatedDisk| {
        let (journal, _writer, mut unread, _) = hint.open_deferred(disk).unwrap();
        let mut checked = 0;
        while unread.check_next(&journal)? {
            checked += 1;
        }
        Ok::<_, OpenError>(checked)
    };
    let from = segment_of(&disk, hint.from);
    assert_eq!(check(&disk.fork()).unwrap(), from - 1);
    let also = segment_of(&disk, *hint.also.first().unwrap());
    let segments = inspect(&disk).unwrap().segments;
    for segment in segments
        .iter()
        .take(from - 1)
        .filter(|segment| segment.file != segments[also].file)
    {
        for frame in segment
            .frames
            .iter()
            .filter(|frame| frame.kind == Some(FrameKind::Record))
        {
            let disk = disk.fork();
            disk.flip_bit(&segment.file, frame.offset + 20, 3);
            let error = check(&disk).err().unwrap();
            let context = format!("{}: {error}", segment.file);
            assert!(
                matches!(&error, OpenError::Damaged { file, .. } if *file == segment.file),
                "{context}"
            );
        }
    }
}

#[test]
fn the_deferred_check_skips_released_segments() {
    let (disk, hint, _) = journal_with_many_segments();
    let (journal, mut writer, mut unread, _) = hint.open_deferred(&disk).unwrap();
    let before = disk.list().unwrap().len();
    journal.release_before(hint.from);
    while writer.step() != Step::Idle {}
    assert!(disk.list().unwrap().len() < before - 4);
    while unread.check_next(&journal).unwrap() {}
}

#[test]
fn a_large_segment_is_checked_in_chunks_until_it_is_released() {
    const MEBIBYTE: u64 = 1024 * 1024;
    let options = Options {
        segment_bytes: 5 * MEBIBYTE / 2,
        max_record_bytes: MEBIBYTE as u32,
        ..replayed_only()
    };
    let disk = SimulatedDisk::new();
    let mut driver = Driver::open_with(&disk, options.clone());
    for _ in 0..12 {
        driver.append(&"x".repeat(900_000));
        driver.settle();
    }
    let landmark = driver.journal.durable();
    driver.close();
    let hint = ReplayHint {
        from: landmark,
        also: BTreeSet::new(),
        released: Sequence::FIRST,
        landmark,
        recognise: &|_| true,
    };
    let open = || {
        let disk = Arc::new(disk.fork());
        Journal::open_as_known(disk, options.clone(), Some(&hint), &mut |_, _| Ok(())).unwrap()
    };
    let chunks = |journal: &Journal, unread: &mut DeferredCheck| {
        let checks = std::iter::from_fn(|| unread.check_next(journal).unwrap().then_some(()));
        checks.count()
    };
    let (journal, _writer, mut unread) = open();
    let files = disk.list().unwrap().len();
    let all = chunks(&journal, &mut unread);
    assert!(
        all >= 9 && all % 3 == 0 && all <= 3 * files,
        "{all} chunks of {files} files"
    );

    let (journal, mut writer, mut unread) = open();
    assert!(unread.check_next(&journal).unwrap());
    journal.release_before(landmark);
    while writer.step() != Step::Idle {}
    assert_eq!(chunks(&journal, &mut unread), 0);
}
