//! Power fails at every disk operation, and the branch table loses recent writes: a start from the bookmark
//! has the same result as a full replay.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt as _;
use unanimo_core::participant::RecoveredBranch;
use unanimo_core::{ClusterId, Generation, Prepared, RequestHash, Timestamp, TransactionId};
use unanimo_journal::{SimulatedDisk, Step};
use unanimo_table::{Batch, MemoryTable, Table as _};

use super::*;
use crate::storage::Store;

/// Number of transaction ids that each generation has for its branches.
const BRANCHES: u64 = 48;

/// The phases of a generation, in order.
#[derive(PartialEq)]
enum Phase {
    /// The cluster confirms the start. Transactions are closed only after that.
    Registration,
    /// New branches are prepared, and most of them end.
    Branches,
    /// Every branch is ended, and all transactions are closed.
    Cleanup,
    /// A graceful stop; without it the generation ends as in a crash.
    Stop,
}

const GENERATIONS: [&[Phase]; 6] = [
    &[Phase::Registration, Phase::Branches],
    &[Phase::Branches, Phase::Stop],
    &[Phase::Registration, Phase::Branches, Phase::Cleanup, Phase::Stop],
    &[Phase::Registration, Phase::Cleanup, Phase::Stop],
    &[Phase::Registration, Phase::Branches, Phase::Stop],
    &[Phase::Registration, Phase::Cleanup],
];

fn options() -> ParticipantOptions {
    let (cluster, name) = ("test".parse().unwrap(), "stock".parse().unwrap());
    let mut options = ParticipantOptions::new(cluster, name, "h:1", ["h:2"], "/nowhere");
    options.segment_bytes = 16 * 1024;
    options.redo_bytes = 1024;
    options.checkpoint_after = 5;
    options
}

fn transaction(n: u64) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(n), 0)
}

fn prepared(cluster: &ClusterId, n: u64) -> Record {
    let prepared = Prepared {
        cluster: cluster.clone(),
        members: ["stock".parse().unwrap()].into(),
        request_hash: RequestHash::from_bytes([7; 32]),
        redo: vec![n as u8; 900].into(),
        deadline: Timestamp::from_unix_ms(n),
        prepared_at: Timestamp::from_unix_ms(n),
        result: None,
    };
    Record::Prepared(transaction(n), prepared)
}

fn committed(transaction: TransactionId) -> Record {
    Record::Committed {
        transaction,
        request_hash: RequestHash::from_bytes([7; 32]),
    }
}

/// Steps the writer until the future resolves. None once the power has failed.
fn wait<T, E>(writer: &mut Writer, waiting: impl Future<Output = Result<T, E>>) -> Option<T> {
    let mut waiting = Box::pin(waiting);
    loop {
        if let Some(result) = waiting.as_mut().now_or_never() {
            return result.ok();
        }
        writer.step();
    }
}

/// Runs one generation. Some branches stay prepared for one or two more generations, some are aborted before
/// they prepare, and old ones are closed and forgotten.
fn run_generation(disk: &SimulatedDisk, table: &MemoryTable, number: u64) -> Option<()> {
    let (options, has) = (options(), |phase| GENERATIONS[number as usize].contains(&phase));
    let branches = BranchTable::new(Arc::new(table.clone()));
    let (store, mut writer, replayed) = Store::open(&options, Arc::new(disk.clone()), branches).ok()?;
    let generation = replayed.generation.next(0);
    wait(&mut writer, store.record_start(&options, generation))?;
    if has(Phase::Registration) {
        wait(&mut writer, store.record_registration(generation, None))?;
    }
    let mut open: Vec<_> = replayed
        .in_doubt
        .iter()
        .map(|promise| promise.branch.transaction())
        .collect();
    let ids = number * BRANCHES + 1..(number + 1) * BRANCHES + 1;
    for n in ids.clone().filter(|_| has(Phase::Branches)) {
        if n % 7 == 0 {
            let reason = "the transaction is aborted".to_owned();
            let transaction = transaction(n);
            store
                .record_tombstone(&Record::Aborted {
                    transaction,
                    reason: reason.into(),
                })
                .ok()?;
        } else {
            store
                .record(transaction(n), &prepared(&options.cluster, n))
                .ok()?;
            open.push(transaction(n));
        }
        // The oldest branch is ended only at every third id, so that some stay open for longer.
        if open.len() > 6 {
            let ended = open.remove(if n % 3 == 0 { 0 } else { 1 + n as usize % 5 });
            store.record(ended, &committed(ended)).ok()?;
        }
        if n % 3 == 0 {
            store.end_linger();
            if writer.step() == Step::Failed {
                return None;
            }
            store.take_recorded();
            store.flush_finished().ok()?;
        }
        if n % 12 == 0 && has(Phase::Registration) {
            forget_below(&store, &mut writer, generation, transaction(n.saturating_sub(20)))?;
        }
    }
    if has(Phase::Cleanup) {
        for ended in open {
            store.record(ended, &committed(ended)).ok()?;
        }
        forget_below(&store, &mut writer, generation, transaction(ids.end))?;
    }
    if has(Phase::Stop) {
        stop(&store, &mut writer)?;
    }
    Some(())
}

fn forget_below(
    store: &Store,
    writer: &mut Writer,
    generation: Generation,
    below: TransactionId,
) -> Option<()> {
    let cluster = options().cluster;
    let mut closing = Box::pin(store.close_below(&cluster, generation, below));
    if store.closed_below().is_none_or(|closed| closed < below) {
        // The watermark's record is queued, and a bookmark may be stored before that record is durable.
        assert!(
            closing
                .as_mut()
                .now_or_never()
                .is_none_or(|closed| closed.is_err())
        );
        store.flush_finished().ok()?;
    }
    wait(writer, closing)?;
    while !store.flush_finished().ok()?.is_empty() {}
    let mut from = Some(Vec::new());
    while let Some(key) = from {
        from = store.drop_closed(&key).ok()?;
    }
    store.release_closed();
    Some(())
}

/// A graceful stop. None once the power has failed.
fn stop(store: &Store, writer: &mut Writer) -> Option<()> {
    store.close();
    loop {
        match writer.step() {
            Step::Closed => return store.flush_and_checkpoint().ok(),
            Step::Failed => return None,
            _ => {}
        }
    }
}

/// A generation that ends right after its start.
fn begin(disk: &SimulatedDisk, table: &MemoryTable) {
    let branches = BranchTable::new(Arc::new(table.clone()));
    let (store, mut writer, replayed) = Store::open(&options(), Arc::new(disk.clone()), branches).unwrap();
    wait(
        &mut writer,
        store.record_start(&options(), replayed.generation.next(0)),
    )
    .unwrap();
}

/// A table with the same entries.
fn copy(table: &MemoryTable) -> MemoryTable {
    let (copy, mut batch) = (MemoryTable::new(), Batch::new());
    for (key, value) in table.scan(&[], None, usize::MAX).unwrap() {
        batch.put(key, value);
    }
    copy.apply(batch).unwrap();
    copy.checkpoint().unwrap();
    copy
}

/// The result of a start, and the resulting table.
type Findings = (
    BTreeMap<TransactionId, (Sequence, Prepared)>,
    String,
    BTreeMap<Vec<u8>, Vec<u8>>,
);

fn findings(replayed: &ReplayResult, table: &MemoryTable) -> Findings {
    let promise = |promise: &RecoveredBranch| {
        let prepared = promise.branch.in_doubt().unwrap().clone();
        let sequence = Sequence::new(promise.position.0);
        (promise.branch.transaction(), (sequence, prepared))
    };
    let closed = replayed.checkpoint_state.latest().closed;
    let others = format!(
        "{:?} {:?} {closed:?}",
        replayed.generation, replayed.registration_position
    );
    let entries = table.scan(&[], None, usize::MAX).unwrap().into_iter();
    let entries = entries.filter(|(key, _)| key != b"\0bookmark").collect();
    (replayed.in_doubt.iter().map(promise).collect(), others, entries)
}

/// The first record that has to be retained, computed from the whole journal.
fn first_needed(disk: &SimulatedDisk, below: TransactionId) -> Option<Sequence> {
    let (mut promises, mut ends) = (BTreeMap::new(), BTreeSet::new());
    Journal::open(
        Arc::new(disk.fork()),
        journal_options(&options()),
        &mut |sequence, bytes| {
            match decode_participant_record(bytes)?.1 {
                Record::Prepared(transaction, _) => _ = promises.insert(transaction, sequence),
                Record::Committed { transaction, .. } | Record::Aborted { transaction, .. } => {
                    promises.remove(&transaction);
                    ends.extend((transaction >= below).then_some(sequence));
                }
                Record::Started { .. } | Record::Registered { .. } | Record::Closed { .. } => {}
            }
            Ok(())
        },
    )
    .unwrap();
    promises.into_values().chain(ends).min()
}

/// A copy of the bookmark that lists at most this many prepared branches.
fn with_room_for(bookmark: Bookmark, promises: usize) -> Bookmark {
    let others = bookmark.promises.get(promises);
    Bookmark {
        read_from: others.copied().unwrap_or(bookmark.read_from),
        promises: bookmark.promises.iter().copied().take(promises).collect(),
        ..bookmark
    }
}

/// Compares a start from the bookmark with a full replay. False if the table has no usable bookmark.
fn compare(disk: &SimulatedDisk, table: &MemoryTable, room: usize, context: &str) -> bool {
    let options = options();
    let start = |table: &MemoryTable, bookmark: Option<&Bookmark>| {
        let disk: Arc<dyn Disk> = Arc::new(disk.fork());
        open_from(
            &options,
            &disk,
            &BranchTable::new(Arc::new(table.clone())),
            bookmark,
        )
    };
    let (known, whole) = (copy(table), copy(table));
    let Some(bookmark) = BranchTable::new(Arc::new(table.clone())).bookmark().unwrap() else {
        return false;
    };
    assert!(
        bookmark.released <= bookmark.position,
        "{context}: {bookmark:?} releases the record at its own position"
    );
    let bookmark = with_room_for(bookmark, room);
    let (journal, .., from_everything) =
        start(&whole, None).unwrap_or_else(|error| panic!("{context}: {error}"));
    let (.., mut from_bookmark) = match start(&known, Some(&bookmark)) {
        Ok(opened) => opened,
        Err(StartError::Journal(OpenError::Unfamiliar { .. })) => {
            let (first, position) = (journal.first(), Sequence::new(bookmark.position.0));
            assert!(first > position, "{context}: valid {bookmark:?} was rejected");
            return false;
        }
        Err(error) => panic!("{context}: {error}"),
    };
    assert!(
        findings(&from_bookmark, &known) == findings(&from_everything, &whole),
        "{context}: {:?} and {:?}",
        findings(&from_bookmark, &known),
        findings(&from_everything, &whole)
    );
    let promises = [&from_bookmark, &from_everything].map(|replayed| replayed.retention.sizes().0);
    assert_eq!(
        promises[0], promises[1],
        "{context}: numbers of promises that pin the journal differ"
    );
    // The watermark only rises.
    let closed = from_bookmark.checkpoint_state.latest().closed;
    let closed = closed.map_or(transaction(0), |closed| closed.below);
    let later = (0..GENERATIONS.len() as u64 * BRANCHES)
        .step_by(50)
        .map(transaction);
    for below in [closed].into_iter().chain(later.filter(|below| *below > closed)) {
        let needed = from_bookmark.retention.first_needed(below);
        let must_be_kept = first_needed(disk, below);
        assert!(
            must_be_kept.is_none_or(|first| needed.is_some_and(|needed| needed.0 <= first.get())),
            "{context}: journal retained from {needed:?}, but needed from {must_be_kept:?}"
        );
    }
    true
}

/// Whether the journal has released a segment.
fn has_released(disk: &SimulatedDisk) -> bool {
    let first = "participant-journal-0000000000000001.segment";
    !disk.list().unwrap().iter().any(|file| file == first)
}

#[test]
fn a_start_from_the_bookmark_matches_a_full_replay() {
    let (used_disk, used_table) = (SimulatedDisk::new(), MemoryTable::new());
    let (mut usable, mut usable_after_release, mut unusable) = (0, 0, 0);
    for number in 0..GENERATIONS.len() as u64 {
        let world = || (used_disk.fork(), copy(&used_table));
        let (disk, table) = world();
        run_generation(&disk, &table, number).unwrap();
        let operations = used_disk.operations()..disk.operations();
        let at_least = if GENERATIONS[number as usize].contains(&Phase::Branches) {
            40
        } else {
            4
        };
        assert!(operations.end - operations.start > at_least, "{operations:?}");
        for operation in operations {
            let (disk, table) = world();
            disk.power_off_at_operation(operation);
            run_generation(&disk, &table, number);
            table.crash(operation);
            for seed in 0..4 {
                let (disk, table) = (disk.fork(), copy(&table));
                match seed {
                    0 => disk.power_on(),
                    1 => disk.crash_losing_everything(),
                    seed => disk.crash(seed),
                }
                for _ in 0..(operation + seed) % 3 {
                    begin(&disk, &table);
                    disk.crash_losing_everything();
                }
                let context = format!("generation {number}, power off at operation {operation}, seed {seed}");
                match compare(&disk, &table, 2 * seed as usize, &context) {
                    true if has_released(&disk) => usable_after_release += 1,
                    true => usable += 1,
                    false => unusable += 1,
                }
            }
        }
        run_generation(&used_disk, &used_table, number).unwrap();
    }
    assert!(
        usable > 500 && usable_after_release > 100 && unusable > 10,
        "too few bookmarks: {usable} usable, {usable_after_release} after a release, {unusable} unusable"
    );
}

#[test]
fn a_generation_that_only_closed_transactions_does_not_block_the_next_start() {
    let (disk, table) = (SimulatedDisk::new(), MemoryTable::new());
    let options = options();
    let open = || {
        let branches = BranchTable::new(Arc::new(table.clone()));
        Store::open(&options, Arc::new(disk.clone()), branches)
    };
    let mut generation = Generation::default();
    for number in 0..3 {
        let (store, mut writer, replayed) = open().unwrap();
        assert_eq!(replayed.generation, generation);
        generation = replayed.generation.next(0);
        wait(&mut writer, store.record_start(&options, generation)).unwrap();
        wait(&mut writer, store.record_registration(generation, None)).unwrap();
        if number == 0 {
            store.record(transaction(1), &committed(transaction(1))).unwrap();
        } else {
            let closing = store.close_below(&options.cluster, generation, transaction(9));
            wait(&mut writer, closing).unwrap();
            // No segment can be deleted yet, so the journal does not record the release.
            store.release_closed();
        }
        stop(&store, &mut writer).unwrap();
        assert!(
            compare(&disk, &table, usize::MAX, "after a graceful shutdown"),
            "the bookmark was not used"
        );
    }
}

#[test]
fn unlimited_members_give_the_largest_record_size() {
    let mut options = options();
    options.request.members = usize::MAX;
    assert_eq!(journal_options(&options).max_record_bytes, u32::MAX);
}
