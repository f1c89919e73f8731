//! Snapshots: taken while entries are applied, damaged, and interrupted by a crash during installation.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use openraft::RaftSnapshotBuilder as _;
use openraft::storage::RaftStateMachine as _;
use unanimo_core::Timestamp;
use unanimo_core::table::{Command, Horizon};
use unanimo_journal::{Disk as _, DiskExecutor, SimulatedDisk};
use unanimo_table::{Batch, Entry as Pair, MemoryTable, Table, TableError};

use super::fixture::{
    SeededRng, acknowledge, apply, bind, cluster_id, contents, decide, entry, log_id, membership,
    participant, register, slot, snapshots, state_machine, transaction,
};
use super::state_machine::{KINDS, audit, kind, random_commands, random_log};
use crate::raft::adapter::type_config::Entry;
use crate::raft::failure::NodeFailure;
use crate::raft::snapshot::store::SnapshotStore;
use crate::raft::state_machine::StateMachine;
use crate::raft::table::layout::{
    self, BINDINGS, HORIZON, KEYS_BY_TRANSACTION, RECORDS, REGISTRATIONS, UNENDED,
};

#[tokio::test]
async fn a_snapshot_is_consistent_while_entries_are_applied() {
    let mut changed = 0;
    for seed in 0..150 {
        let mut rng = SeededRng(seed);
        let log = random_log(&mut rng, 60);
        let cut = 2 + rng.below(50) as usize;
        let exact = MemoryTable::new();
        let mut machine = state_machine(&exact, &snapshots(&SimulatedDisk::new()));
        apply(&mut machine, log[..cut].to_vec()).await.unwrap();
        let exact = contents(&exact);

        let table = Arc::new(SmallPages(MemoryTable::new()));
        let dynamic: Arc<dyn Table> = table.clone();
        let store = snapshots(&SimulatedDisk::new());
        let mut machine =
            StateMachine::open(dynamic, store, DiskExecutor::Tasks, NodeFailure::new()).unwrap();
        apply(&mut machine, log[..cut].to_vec()).await.unwrap();
        let (mut writer, mut rest) = (machine.clone(), log[cut..].iter().cloned());
        let (view, state) = machine.open_view();
        assert_eq!(state.last_applied, Some(log_id(1, cut as u64 - 1)));
        let mut seen = Vec::new();
        for range in [RECORDS, HORIZON, BINDINGS, REGISTRATIONS] {
            view.read(range, |entries| {
                seen.extend(entries);
                apply(&mut writer, rest.by_ref().take(2).collect::<Vec<_>>())
                    .now_or_never()
                    .unwrap()
            })
            .unwrap();
        }
        let in_snapshot = |(key, _): &&Pair| {
            [b"d", b"h", b"k", b"r"]
                .iter()
                .any(|prefix| key.starts_with(*prefix))
        };
        let now = contents(&*table);
        assert_eq!(
            seen,
            exact.iter().filter(in_snapshot).cloned().collect::<Vec<_>>(),
            "seed {seed}"
        );
        changed += usize::from(seen != now.iter().filter(in_snapshot).cloned().collect::<Vec<_>>());
    }
    assert!(
        changed > 100,
        "only {changed} tables changed while they were read"
    );
}

/// Returns small pages, so that many writes interleave with a scan.
struct SmallPages(MemoryTable);

impl Table for SmallPages {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.0.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        self.0.apply(batch)
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Pair>, TableError> {
        self.0.scan(
            from,
            until,
            if limit == usize::MAX { limit } else { limit.min(3) },
        )
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.0.checkpoint()
    }
}

/// A follower with a snapshot and the rest of the log ends with the same table as one with the whole log.
#[tokio::test]
async fn a_snapshot_and_the_rest_of_the_log_equal_the_whole_log() {
    let (mut kinds, mut prefixes, mut undecided) = (BTreeSet::new(), BTreeSet::new(), 0);
    for seed in 0..200 {
        let mut rng = SeededRng(seed);
        let commands = random_commands(&mut rng, 80);
        kinds.extend(commands.iter().flatten().map(kind));
        let entries = (1..).zip(&commands);
        let entries = entries.map(|(index, commands)| entry(1, index, commands));
        let log: Vec<Entry> = std::iter::once(membership(1, 0, 1..4)).chain(entries).collect();
        let (behind, cut) = (rng.below(30) as usize, 30 + rng.below(50) as usize);
        let (whole, table) = (MemoryTable::new(), MemoryTable::new());
        let mut leader = state_machine(&whole, &snapshots(&SimulatedDisk::new()));
        let mut follower = state_machine(&table, &snapshots(&SimulatedDisk::new()));
        apply(&mut leader, log[..cut].to_vec()).await.unwrap();
        apply(&mut follower, log[..behind].to_vec()).await.unwrap();

        let snapshot = leader.build_snapshot().await.unwrap();
        let meta = snapshot.meta.clone();
        follower.install_snapshot(&meta, snapshot.snapshot).await.unwrap();
        assert!(
            contents(&table) == contents(&whole),
            "seed {seed}: after the snapshot"
        );
        assert_eq!(follower.applied(), leader.applied(), "seed {seed}");
        prefixes.extend(contents(&table).iter().map(|(key, _)| key[0]));
        undecided += (0..12)
            .filter_map(|number| layout::binding(&*follower.table(), &slot(number, 0)).unwrap())
            .filter(|binding| layout::record(&table, binding.transaction).unwrap().is_none())
            .count();

        apply(&mut leader, log[cut..].to_vec()).await.unwrap();
        apply(&mut follower, log[cut..].to_vec()).await.unwrap();
        assert!(contents(&table) == contents(&whole), "seed {seed}: at the end");
    }
    assert_eq!(kinds.len(), KINDS, "a kind of command is missing: {kinds:?}");
    let wanted = [
        RECORDS,
        UNENDED,
        HORIZON,
        BINDINGS,
        KEYS_BY_TRANSACTION,
        REGISTRATIONS,
    ]
    .map(|(from, _)| from[0]);
    assert!(
        wanted.iter().all(|prefix| prefixes.contains(prefix)),
        "{prefixes:?}"
    );
    assert!(
        undecided > 100,
        "only {undecided} keys belonged to undecided transactions"
    );
}

#[tokio::test]
async fn an_installed_snapshot_replaces_the_whole_table() {
    let (leader, follower) = (MemoryTable::new(), MemoryTable::new());
    let mut machine = state_machine(&leader, &snapshots(&SimulatedDisk::new()));
    let closing = Command::Advance(Horizon {
        time: Timestamp::from_unix_ms(7),
        watermark: transaction(9),
    });
    let commands = |index| {
        let decide = decide(index * 2, 3, 1);
        [
            decide,
            acknowledge(4, 0..3),
            closing.clone(),
            bind(index, index * 2),
            audit(index, index % 2 == 0),
        ]
    };
    let entries = (1..40).map(|index| entry(2, index, &commands(index)));
    apply(
        &mut machine,
        std::iter::once(membership(1, 0, 1..4)).chain(entries),
    )
    .await
    .unwrap();
    let snapshot = machine.build_snapshot().await.unwrap();

    let store = snapshots(&SimulatedDisk::new());
    let mut other = state_machine(&follower, &store);
    let commands: Vec<Command> = (0..20)
        .flat_map(|index| {
            [
                decide(index * 3, 2, 1),
                register(index, 1, 1),
                bind(index * 2, index),
                audit(index * 3, true),
            ]
        })
        .collect();
    apply(&mut other, [membership(1, 0, [7]), entry(1, 1, &commands)])
        .await
        .unwrap();
    let meta = snapshot.meta.clone();
    other.install_snapshot(&meta, snapshot.snapshot).await.unwrap();
    assert_eq!(contents(&follower), contents(&leader));
    // The follower had this registration before the installation; the snapshot lacks it.
    assert_eq!(other.registration(&participant(1)).unwrap(), None);
    assert_eq!(
        other.applied_state().await.unwrap(),
        (meta.last_log_id, meta.last_membership.clone())
    );
    assert_eq!(
        other
            .get_current_snapshot()
            .await
            .unwrap()
            .map(|current| current.meta),
        Some(meta)
    );
}

#[tokio::test]
async fn a_crash_during_an_installation_never_leaves_a_partial_table() {
    let leader = MemoryTable::new();
    let disk = SimulatedDisk::new();
    let mut machine = state_machine(&leader, &snapshots(&disk));
    // Enough for many batches.
    let entries = (1..1200).map(|index| entry(2, index, &[decide(index, 60, 1)]));
    apply(
        &mut machine,
        std::iter::once(membership(1, 0, 1..4)).chain(entries),
    )
    .await
    .unwrap();
    machine.build_snapshot().await.unwrap();

    let mut seen = [0; 3];
    for seed in 0..16 {
        let (disk, table) = (disk.fork(), MemoryTable::new());
        let store = snapshots(&disk);
        let mut old = state_machine(&table, &store);
        apply(
            &mut old,
            (1..300).map(|index| entry(1, index, &[decide(index * 7, 1, 1)])),
        )
        .await
        .unwrap();
        table.checkpoint().unwrap();
        let before = contents(&table);
        let snapshot = old.get_current_snapshot().await.unwrap().unwrap();
        table.fail_next_checkpoint();
        assert!(
            old.install_snapshot(&snapshot.meta, snapshot.snapshot)
                .await
                .is_err()
        );
        table.crash(seed);
        disk.crash_losing_everything();

        let store = snapshots(&disk);
        let mut restarted = state_machine(&table, &store);
        let found = match contents(&table) {
            found if found == before => 0,
            found if found == contents(&leader) => 1,
            found => {
                assert!(found.is_empty(), "a partial snapshot was used as the table");
                assert_eq!(restarted.applied_state().await.unwrap().0, None);
                2
            }
        };
        seen[found] += 1;
        let snapshot = restarted.get_current_snapshot().await.unwrap().unwrap();
        restarted
            .install_snapshot(&snapshot.meta, snapshot.snapshot)
            .await
            .unwrap();
        assert_eq!(contents(&table), contents(&leader), "seed {seed}");
    }
    assert!(
        seen[2] > 5,
        "too few crashes interrupted the installation; before, after, during: {seen:?}"
    );
}

/// R10: the state of a failed disk is unknown.
#[tokio::test]
async fn after_a_failed_write_no_more_snapshots_are_written() {
    let (disk, name) = small_snapshot().await;
    let bytes = disk.contents(&name).unwrap();
    let store = snapshots(&disk);
    let mut damaged = store.receive().unwrap();
    damaged.write(&bytes[1..]).unwrap();
    assert!(damaged.finish().is_err());
    let mut incoming = store.receive().unwrap();
    incoming.write(&bytes).unwrap();
    disk.fail_nth_sync(1, unanimo_journal::UnsyncedLoss::Nothing);
    assert!(incoming.finish().is_err());
    assert!(store.receive().is_err());
    let whole = store.newest().unwrap();
    assert!(store.publish(whole).is_err());
}

async fn small_snapshot() -> (SimulatedDisk, String) {
    let disk = SimulatedDisk::new();
    let mut machine = state_machine(&MemoryTable::new(), &snapshots(&disk));
    let commands = [decide(1, 2, 1), register(1, 1, 1)];
    apply(&mut machine, [membership(1, 0, 1..4), entry(1, 1, &commands)])
        .await
        .unwrap();
    machine.build_snapshot().await.unwrap();
    let names = disk.list().unwrap();
    assert_eq!(names.len(), 1, "{names:?}");
    (disk, names[0].clone())
}

#[tokio::test]
async fn every_flipped_bit_and_every_truncation_of_a_snapshot_is_detected() {
    let (disk, name) = small_snapshot().await;
    let length = disk.contents(&name).unwrap().len() as u64;
    let set_aside = |disk: &SimulatedDisk, what: &str| {
        let store = SnapshotStore::open(Arc::new(disk.clone()), cluster_id()).unwrap();
        assert!(store.newest().is_none(), "{what}");
        assert_eq!(disk.list().unwrap(), [format!("{name}.damaged")], "{what}");
    };
    for offset in 0..length {
        for bit in 0..8 {
            let damaged = disk.fork();
            damaged.flip_bit(&name, offset, bit);
            set_aside(&damaged, &format!("bit {bit} of byte {offset}"));
        }
        let cut = disk.fork();
        cut.truncate(&name, offset);
        set_aside(&cut, &format!("cut to {offset} bytes"));
    }
    let mut longer = disk.contents(&name).unwrap();
    longer.push(0);
    disk.put(&name, &longer);
    set_aside(&disk, "one byte too many");
}

#[tokio::test]
async fn snapshots_are_atomic_under_a_crash_at_every_operation() {
    let mut found_new = 0;
    for operation in 0.. {
        let disk = SimulatedDisk::new();
        let mut machine = state_machine(&MemoryTable::new(), &snapshots(&disk));
        apply(
            &mut machine,
            [membership(1, 0, 1..4), entry(1, 1, &[decide(1, 2, 1)])],
        )
        .await
        .unwrap();
        machine.build_snapshot().await.unwrap();
        apply(&mut machine, [entry(1, 2, &[decide(2, 2, 1)])])
            .await
            .unwrap();
        disk.power_off_at_operation(disk.operations() + operation);
        let built = machine.build_snapshot().await;
        for seed in 0..8 {
            let crashed = disk.fork();
            crashed.crash(seed);
            let last = snapshots(&crashed).last_log_id();
            assert!(
                last == Some(log_id(1, 1)) || last == Some(log_id(1, 2)),
                "{operation}: {last:?}"
            );
            assert!(
                built.is_err() || last == Some(log_id(1, 2)),
                "{operation}: an acknowledged snapshot is lost"
            );
            found_new += usize::from(last == Some(log_id(1, 2)));
            assert_eq!(
                crashed.list().unwrap().len(),
                1,
                "{operation}: leftover files: {:?}",
                crashed.list()
            );
        }
        if built.is_ok() {
            assert!(operation > 3 && found_new > 0);
            return;
        }
    }
}

#[tokio::test]
async fn the_snapshot_of_another_cluster_is_refused() {
    let (disk, _) = small_snapshot().await;
    let other = unanimo_core::ClusterId::new("other").unwrap();
    let error = SnapshotStore::open(Arc::new(disk), other)
        .map(drop)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("cluster test") && error.contains("cluster other"),
        "{error}"
    );
}
