//! Idempotency keys in the table: the disk that they take, their index, and the size of their changes.

use std::sync::Arc;
use std::time::Duration;

use openraft::storage::RaftStateMachine as _;
use tempfile::TempDir;
use unanimo_core::attempt::Attempt;
use unanimo_core::table::{ClusterIdentity, Command, Horizon, KeyBinding, Level, Setting};
use unanimo_core::{AbortReason, ClientId, Decision, Output, ParticipantId, Timestamp, Vote};
use unanimo_journal::{DiskExecutor, SimulatedDisk};
use unanimo_proto::storage::{encode_binding, encode_commands};
use unanimo_table::{MAX_BATCH_BYTES, MAX_VALUE_BYTES, MemoryTable, SledOptions, SledTable, Table};

use super::fixture::{
    SeededRng, apply, bind, bind_as, contents, decide, entry, slot, snapshots, state_machine, transaction,
};
use super::retention::bytes_in;
use super::state_machine::fits;
use crate::raft::failure::NodeFailure;
use crate::raft::state_machine::StateMachine;
use crate::raft::table::expiry::scan_expired_keys;
use crate::raft::table::layout::{self, BINDING_BYTES, BINDINGS, packed_table};
use crate::raft::{ProposeError, entry_size};

struct Machine {
    machine: StateMachine,
    table: Arc<dyn Table>,
    entries: u64,
}

impl Machine {
    /// At the highest level.
    async fn on(table: impl Table) -> Self {
        let mut this = Self::at_first_level(table);
        this.raise_level(Level::HIGHEST).await;
        this
    }

    fn at_first_level(table: impl Table) -> Self {
        let store = snapshots(&SimulatedDisk::new());
        let machine =
            StateMachine::open(Arc::new(table), store, DiskExecutor::Tasks, NodeFailure::new()).unwrap();
        Self {
            table: machine.table(),
            entries: machine.applied_index(),
            machine,
        }
    }

    async fn raise_level(&mut self, level: Level) {
        let level = Command::Configure(Setting::Level {
            level,
            identity: ClusterIdentity::from_u128(1),
            window: Duration::from_secs(60),
        });
        self.apply(&[level]).await;
    }

    async fn apply(&mut self, commands: &[Command]) {
        self.entries += 1;
        let entry = entry(1, self.entries, commands);
        apply(&mut self.machine, [entry]).await.unwrap();
    }

    /// Closes the transactions below this one.
    async fn close_below(&mut self, number: u64) {
        let (time, watermark) = (Timestamp::from_unix_ms(1), transaction(number));
        self.apply(&[Command::Advance(Horizon { time, watermark })]).await;
    }

    fn accepts(&self, commands: &[Command]) -> bool {
        fits(&*self.table, commands, encode_commands(commands).len())
    }

    fn binding(&self, key: u64) -> KeyBinding {
        layout::binding(&*self.table, &slot(key, 0)).unwrap().unwrap()
    }

    /// Installs a snapshot of this table in another one, which then has to be equal, with its indexes.
    async fn assert_installs_in(&self, table: &MemoryTable) {
        let snapshot = self.machine.take_snapshot().unwrap();
        let mut other = state_machine(table, &snapshots(&SimulatedDisk::new()));
        let meta = snapshot.state().meta();
        other.install_snapshot(&meta, snapshot).await.unwrap();
        assert!(contents(table) == contents(&*self.table));
    }
}

fn changed(mut bind: Command, change: impl FnOnce(&mut KeyBinding)) -> Command {
    let Command::Bind { binding, .. } = &mut bind else {
        panic!("{bind:?}")
    };
    change(binding);
    bind
}

/// Gives a binding the most members, the longest names and the largest result.
fn large(bind: Command) -> Command {
    let members = (0..64).map(|number| ParticipantId::new(&format!("{number:064}")).unwrap());
    let attempt = Attempt::Interactive {
        members: members.collect(),
        vote: Vote::YesWith(Output::new(vec![7; Output::MAX_BYTES])),
    };
    changed(bind, |binding| binding.attempt = attempt)
}

#[tokio::test]
async fn random_keys_take_a_bounded_amount_of_disk_each() {
    const KEYS: u64 = 100_000;
    /// As in a write-back of a node that binds a thousand keys a second.
    const PER_BATCH: u64 = 500;
    let folder = TempDir::new().unwrap();
    let opened = SledTable::open(folder.path().join("table"), SledOptions::new("decision")).unwrap();
    let sled = Arc::new(opened.table);
    let (mut machine, mut rng) = (Machine::on(packed_table(sled.clone())).await, SeededRng(1));
    for first in (0..KEYS).step_by(PER_BATCH as usize) {
        let binds = (first..first + PER_BATCH).map(|number| bind(rng.below(u64::MAX), number));
        machine.apply(&binds.collect::<Vec<_>>()).await;
    }
    sled.checkpoint().unwrap();
    let per_key = bytes_in(folder.path()) / KEYS;
    assert!(per_key < 400, "{per_key} bytes for each key");

    // A snapshot has the keys in another order than the table.
    let folder = TempDir::new().unwrap();
    let opened = SledTable::open(folder.path().join("table"), SledOptions::new("decision")).unwrap();
    let mut follower = Machine::at_first_level(packed_table(Arc::new(opened.table))).machine;
    let snapshot = machine.machine.take_snapshot().unwrap();
    follower
        .install_snapshot(&snapshot.state().meta(), snapshot)
        .await
        .unwrap();
    let per_key = bytes_in(folder.path()) / KEYS;
    assert!(per_key < 400, "{per_key} bytes for each installed key");
}

#[tokio::test]
async fn bindings_leave_the_place_where_earlier_versions_look_only_at_a_level_that_they_refuse() {
    let table = MemoryTable::new();
    let under_keys = || {
        table
            .scan(BINDINGS.0, Some(BINDINGS.1), usize::MAX)
            .unwrap()
            .len()
    };
    let mut machine = Machine::at_first_level(table.clone());
    machine.raise_level(Level::RECOVERY).await;
    machine.apply(&[bind_as(1, 1, 1), bind_as(1, 2, 2)]).await;
    assert_eq!(under_keys(), 2);
    machine.raise_level(Level::HIGHEST).await;
    // The second client changes the shared slot of key 2, which moves.
    machine
        .apply(&[bind_as(1, 3, 3), bind_as(2, 2, 4), bind_as(1, 1, 5)])
        .await;
    assert_eq!(under_keys(), 1);
    for machine in [&machine, &Machine::at_first_level(table.clone())] {
        let bound = [1, 2, 3].map(|key| machine.binding(key).transaction);
        assert_eq!(bound, [1, 2, 3].map(transaction));
        machine.assert_installs_in(&MemoryTable::new()).await;
    }
    machine.close_below(9).await;
    let page = scan_expired_keys(&*machine.table, None, 10).unwrap().unwrap();
    machine.apply(&[Command::Release { keys: page.expired }]).await;
    assert!(contents(&table).iter().all(|(key, _)| !b"kt".contains(&key[0])));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_is_found_while_it_passes_from_attempt_to_attempt() {
    let mut machine = Machine::on(MemoryTable::new()).await;
    let attempt = |number| changed(bind(7, number), |binding| binding.attempt = Attempt::OneShot);
    machine.apply(&[attempt(0)]).await;
    let table = Arc::clone(&machine.table);
    let reader = std::thread::spawn(move || {
        while layout::binding(&*table, &slot(7, 0))
            .unwrap()
            .unwrap()
            .transaction
            < transaction(3000)
        {}
    });
    for number in 0..3000 {
        let (mut abort, mut next) = (decide(number, 1, 1), attempt(number + 1));
        if let (Command::Decide(proposal), Command::Bind { after, .. }) = (&mut abort, &mut next) {
            (proposal.decision, *after) = (Decision::Abort(AbortReason::Presumed), Some(transaction(number)));
        }
        machine.apply(&[abort, next]).await;
    }
    assert_eq!(machine.binding(7).transaction, transaction(3000));
    reader.join().unwrap();
}

#[tokio::test]
async fn a_key_that_has_passed_expires_only_with_its_last_attempt() {
    let (mut machine, follower) = (Machine::on(MemoryTable::new()).await, MemoryTable::new());
    let mut abort = decide(1, 1, 1);
    if let Command::Decide(proposal) = &mut abort {
        proposal.decision = Decision::Abort(AbortReason::Presumed);
    }
    machine.apply(&[large(bind(7, 1)), abort]).await;
    machine.assert_installs_in(&follower).await;
    let mut next = large(bind(7, 2));
    if let Command::Bind { after, .. } = &mut next {
        *after = Some(transaction(1));
    }
    machine.apply(&[next]).await;
    machine.assert_installs_in(&follower).await;

    machine.close_below(2).await;
    assert_eq!(scan_expired_keys(&*machine.table, None, 10).unwrap(), None);
    machine.close_below(3).await;
    let page = scan_expired_keys(&*machine.table, None, 10).unwrap().unwrap();
    assert_eq!(
        (page.kept, &page.expired[..]),
        (0, &[(slot(7, 0), transaction(2))][..])
    );
    machine.apply(&[Command::Release { keys: page.expired }]).await;
    assert_eq!(scan_expired_keys(&*machine.table, None, 10).unwrap(), None);
    machine.assert_installs_in(&follower).await;
}

#[tokio::test]
async fn small_bindings_that_rewrite_large_ones_are_split_but_applied_if_committed() {
    let mut machine = Machine::on(MemoryTable::new()).await;
    let second: Vec<_> = (0..256).map(|key| bind_as(2, key, 1000 + key)).collect();
    // The leader accepts the entry while the large bindings are in flight.
    assert!(machine.accepts(&second));
    for key in 0..256 {
        machine.apply(&[large(bind_as(1, key, key))]).await;
    }
    let bytes = encode_binding(&machine.binding(0)).len();
    assert!(bytes <= BINDING_BYTES && 256 * bytes > MAX_BATCH_BYTES, "{bytes}");
    assert!(!machine.accepts(&second) && machine.accepts(&second[..128]));
    machine.apply(&second).await;
    assert_eq!(machine.binding(255).others.len(), 1);
}

#[tokio::test]
async fn releases_count_the_bindings_that_refill_their_slots() {
    let mut machine = Machine::on(MemoryTable::new()).await;
    // Two pages of the leader's scan for expired keys.
    let releases = [0..128, 128..256].map(|keys| Command::Release {
        keys: keys.map(|key| (slot(key, 0), transaction(key))).collect(),
    });
    for key in 0..256 {
        machine.apply(&[bind_as(1, key, key)]).await;
    }
    assert!(machine.accepts(&releases));
    for key in 0..256 {
        machine.apply(&[large(bind_as(2, key, 1000 + key))]).await;
    }
    machine.close_below(1000).await;
    assert!(!machine.accepts(&releases) && machine.accepts(&releases[..1]));
    machine.apply(&releases).await;
    assert_eq!(machine.binding(255).transaction, transaction(1255));
    machine.assert_installs_in(&MemoryTable::new()).await;
}

#[tokio::test]
async fn a_key_of_too_many_clients_is_refused_and_stops_no_replica() {
    let bind_of = |client: u64| {
        let owner = ClientId::new(&format!("{client:064}")).unwrap();
        changed(bind(7, client), |binding| binding.owner = Some(owner))
    };
    let mut machine = Machine::on(MemoryTable::new()).await;
    machine.apply(&[large(bind_of(0))]).await;
    let mut clients = 1;
    while machine.accepts(&[bind_of(clients)]) {
        assert!(encode_binding(&machine.binding(7)).len() < MAX_VALUE_BYTES);
        machine.apply(&[bind_of(clients)]).await;
        clients += 1;
    }
    let shared = |_: &_| Some(machine.binding(7));
    let refused = entry_size::check(&[bind_of(clients)], 0, |_| 0, |_| 0, shared);
    assert!(
        matches!(refused, Err(ProposeError::CrowdedKey { clients: 498 })),
        "{refused:?}"
    );
    assert!(machine.accepts(&[bind_of(0), bind_of(clients - 1)]));
    // These were in flight when the list became full.
    let late: Vec<_> = (clients..clients + 256).map(bind_of).collect();
    machine.apply(&late).await;
    assert!(encode_binding(&machine.binding(7)).len() > MAX_VALUE_BYTES);
    machine.assert_installs_in(&MemoryTable::new()).await;
}
