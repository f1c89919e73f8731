//! Applying entries leads to the same table however they are batched, and wherever a crash interrupts them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use openraft::storage::RaftStateMachine as _;
use parking_lot::Mutex;
use unanimo_core::table::{
    Addresses, AuditEntry, ClusterIdentity, Command, DecisionTable, Horizon, Level, Proposal, RegistryEntry,
    Revocation, Setting, View as _, Witness,
};
use unanimo_core::{
    AbortReason, Decision, Generation, Members, ParticipantId, Position, RequestHash, Timestamp,
};
use unanimo_journal::{DiskExecutor, SimulatedDisk};
use unanimo_proto::storage::{encode_commands, encode_registration};
use unanimo_table::{Batch, Entry as Pair, MAX_BATCH_BYTES, MemoryTable, Table, TableError};

use super::fixture::{
    SeededRng, acknowledge, apply, bind_as, contents, decide, entry, membership, participant, register, slot,
    snapshots, state_machine, transaction,
};
use crate::raft::adapter::type_config::Entry;
use crate::raft::entry_size::{self, SHARED_BATCH_BYTES};
use crate::raft::failure::NodeFailure;
use crate::raft::state_machine::StateMachine;
use crate::raft::table::layout::{
    self, KEY_BYTES, RECORD_BYTES, REGISTRATION_BYTES, SMALL_BYTES, registration_bytes,
};

/// Random commands on few participants and transactions, so that they interact.
pub(super) fn random_log(rng: &mut SeededRng, length: u64) -> Vec<Entry> {
    let entries = (1..).zip(random_commands(rng, length - 1));
    let entries = entries.map(|(index, commands)| entry(1, index, &commands));
    std::iter::once(membership(1, 0, 1..4)).chain(entries).collect()
}

/// The commands of `count` entries.
pub(super) fn random_commands(rng: &mut SeededRng, count: u64) -> Vec<Vec<Command>> {
    // Only registered participants vote.
    let registrations = (0..6).map(|number| register(number, 1, 1)).collect();
    let rest = (1..count).map(|_| (0..rng.below(4)).map(|_| random_command(rng)).collect());
    let mut entries: Vec<Vec<Command>> = std::iter::once(registrations).chain(rest).collect();
    // Half of the logs reach the level at which bindings are stored by transaction.
    if let Some(entry) = entries.get_mut(rng.below(2 * count) as usize) {
        entry.push(Command::Configure(Setting::Level {
            level: Level::HIGHEST,
            identity: ClusterIdentity::from_u128(1),
            window: Duration::from_secs(1),
        }));
    }
    entries
}

pub(super) const KINDS: usize = 11;

/// The kind of a command. A test checks that [`random_command`] produces all of them.
pub(super) fn kind(command: &Command) -> usize {
    match command {
        Command::Decide(_) => 0,
        Command::Acknowledge { .. } => 1,
        Command::Register { .. } => 2,
        Command::Advance(_) => 3,
        Command::Forget { .. } => 4,
        Command::Bind { .. } => 5,
        Command::Release { .. } => 6,
        Command::Configure(_) => 7,
        Command::Unregister { .. } => 8,
        Command::Audit(_) => 9,
        Command::Revoke { .. } => 10,
    }
}

/// Changes the settings. Once a table has settings, it forgets records by different rules.
fn configure(rng: &mut SeededRng) -> Command {
    let identity = ClusterIdentity::from_u128(u128::from(rng.below(3)));
    let window = Duration::from_secs(rng.below(100));
    Command::Configure(match rng.below(4) {
        0 => Setting::Window(window),
        1 => Setting::Predecessor {
            identity,
            accepted: Timestamp::from_unix_ms(window.as_secs()),
        },
        _ => Setting::Level {
            level: Level(1 + rng.below(u64::from(Level::HIGHEST.0)) as u32),
            identity,
            window,
        },
    })
}

fn random_command(rng: &mut SeededRng) -> Command {
    // Settings and removed participants are rare, because they leave later commands without effect.
    match rng.below(100) {
        0 => return configure(rng),
        1 => {
            return Command::Unregister {
                participant: participant(rng.below(6)),
            };
        }
        2..=4 => return audit(rng.below(40), rng.below(2) == 0),
        5 | 6 => {
            return Command::Revoke {
                serial: rng.below(4).to_string().parse().unwrap(),
                revocation: Revocation {
                    // An expiry at the Unix epoch undoes a revocation.
                    expires: Timestamp::from_unix_ms(rng.below(4).min(1) * (4 + rng.below(8))),
                    by: (rng.below(2) == 0).then(|| "0A".parse().unwrap()),
                },
            };
        }
        _ => {}
    }
    match rng.below(11) {
        0 => register(rng.below(6), 1 + rng.below(4), rng.below(50)),
        8 => close_and_forget(rng.below(8), rng),
        9 => bind_as(rng.below(3), rng.below(12), rng.below(60)),
        10 => Command::Release {
            keys: (0..24)
                .map(|_| (slot(rng.below(12), rng.below(3)), transaction(rng.below(60))))
                .collect(),
        },
        1..=4 => decide(rng.below(60), 1 + rng.below(5), rng.below(50)),
        _ => acknowledge(
            rng.below(60),
            (0..6).filter(|_| rng.below(2) == 0).collect::<Vec<_>>(),
        ),
    }
}

pub(super) fn audit(time: u64, fails: bool) -> Command {
    Command::Audit(AuditEntry {
        time: Timestamp::from_unix_ms(time),
        number: time % 3,
        caller: "operator/alice".to_owned(),
        node: 1,
        command: "TakeSnapshot".to_owned(),
        failure: fails.then(|| "refused".to_owned()),
    })
}

/// Either advances the watermark, or tries to forget transactions, which may or may not be closed.
fn close_and_forget(number: u64, rng: &mut SeededRng) -> Command {
    if rng.below(2) == 0 {
        return Command::Advance(Horizon {
            time: Timestamp::from_unix_ms(number),
            watermark: transaction(number),
        });
    }
    Command::Forget {
        transactions: (0..=number).map(transaction).collect(),
    }
}

#[tokio::test]
async fn batched_entries_yield_the_same_table_as_the_model() {
    for seed in 0..200 {
        let commands = random_commands(&mut SeededRng(seed), 60);
        let mut expected = DecisionTable::new();
        for command in commands.iter().flatten() {
            expected.apply(command);
        }
        let log: Vec<Entry> = (1..)
            .zip(&commands)
            .map(|(index, commands)| entry(1, index, commands))
            .collect();
        let (together, one_by_one) = (MemoryTable::new(), MemoryTable::new());
        let mut machine = state_machine(&together, &snapshots(&SimulatedDisk::new()));
        apply(&mut machine, log.clone()).await.unwrap();
        let mut machine = state_machine(&one_by_one, &snapshots(&SimulatedDisk::new()));
        for entry in log {
            apply(&mut machine, [entry]).await.unwrap();
        }
        assert!(contents(&together) == contents(&one_by_one), "seed {seed}");
        assert_same(&*machine.table(), &expected, seed);
        let restarted = state_machine(&together, &snapshots(&SimulatedDisk::new()));
        assert_same(&*restarted.table(), &expected, seed);
    }
}

fn assert_same(table: &dyn Table, expected: &DecisionTable, seed: u64) {
    assert_eq!(
        Ok(layout::revoked(table).unwrap()),
        expected.revoked(),
        "seed {seed}"
    );
    let mut trail: Vec<AuditEntry> = expected.audit_trail().cloned().collect();
    trail.sort_by_key(|entry| (entry.time, entry.number));
    assert_eq!(layout::audit_trail(table).unwrap(), trail, "seed {seed}");
    assert_eq!(
        Ok(layout::horizon(table).unwrap()),
        expected.horizon(),
        "seed {seed}"
    );
    for transaction in (0..60).map(transaction) {
        let found = layout::record(table, transaction).unwrap();
        assert_eq!(
            Ok(found),
            expected.record(transaction),
            "seed {seed}: {transaction}"
        );
    }
    for participant in (0..6).map(participant) {
        let found = layout::registration(table, &participant).unwrap();
        assert_eq!(
            Ok(found),
            expected.registration(&participant),
            "seed {seed}: {participant}"
        );
    }
    for slot in (0..36).map(|number| slot(number / 3, number % 3)) {
        let found = layout::binding(table, &slot).unwrap();
        assert_eq!(Ok(found), expected.binding(&slot), "seed {seed}: {slot:?}");
    }
}

/// Entries must not be applied twice. If two entries bind one key, a replay would find the transaction of the
/// first binding closed, and let the second binding win (R12).
#[tokio::test]
async fn replay_after_a_crash_between_any_two_batches_yields_the_same_table() {
    for seed in 0..20 {
        let log = random_log(&mut SeededRng(seed), 40);
        let table = Arc::new(RecordingTable::default());
        let mut machine = recording_machine(&table);
        let scans = table.scans.load(Ordering::Relaxed);
        for entry in &log {
            apply(&mut machine, [entry.clone()]).await.unwrap();
        }
        // Applying entries must not scan the table, because a scan waits for a write-back and would delay
        // decisions.
        assert_eq!(table.scans.load(Ordering::Relaxed), scans, "seed {seed}");
        let states = table.states.lock().clone();
        assert_eq!(states.len(), log.len(), "each entry is one batch");
        for state in states {
            let restarted = MemoryTable::new();
            let mut batch = Batch::new();
            for (key, value) in state {
                batch.put(key, value);
            }
            restarted.apply(batch).unwrap();
            let mut machine = state_machine(&restarted, &snapshots(&SimulatedDisk::new()));
            let applied = machine.applied_state().await.unwrap().0;
            let rest = log.iter().filter(|entry| Some(entry.log_id) > applied).cloned();
            apply(&mut machine, rest.collect::<Vec<_>>()).await.unwrap();
            assert!(
                contents(&restarted) == contents(&*table),
                "seed {seed}: replayed from {applied:?}"
            );
        }
    }
}

/// The longest names, the most members, and no votes make the largest entries.
#[tokio::test]
async fn the_largest_accepted_entries_fit_into_one_batch_each() {
    let members: Members = (0..64)
        .map(|number| ParticipantId::new(&format!("{number:064}")).unwrap())
        .collect();
    let decide = |number| {
        Command::Decide(Proposal {
            transaction: transaction(number),
            decision: Decision::Abort(AbortReason::DeadlinePassed {
                missing: members.clone(),
            }),
            request_hash: RequestHash::of_members(&members),
            members: members.clone(),
            unacknowledged: members.clone(),
            witnesses: BTreeMap::new(),
            decided_at: Timestamp::from_unix_ms(u64::MAX),
            results: Default::default(),
        })
    };
    let acknowledge = |number: u64| Command::Acknowledge {
        transactions: (0..32).map(|offset| transaction(32 * number + offset)).collect(),
        participants: members.iter().take(1).cloned().collect(),
        witnesses: BTreeMap::new(),
    };
    let table = Arc::new(RecordingTable::default());
    let mut machine = recording_machine(&table);
    let accepted = |entry: &[Command], encoded| fits(&*table, entry, encoded);
    let shares = |entry: &[Command], encoded| encoded + KEY_BYTES * entry.len() <= SHARED_BATCH_BYTES;
    // Stores more records than fit into a batch.
    for index in 0..7 {
        let decisions: Vec<_> = (100 * index..100 * (index + 1)).map(decide).collect();
        apply(&mut machine, [entry(1, index + 1, &decisions)])
            .await
            .unwrap();
    }
    table.batches.lock().clear();
    let largest = [
        fill((1_000..).map(decide), accepted),
        fill((0..).map(acknowledge), accepted),
    ];
    for (index, commands) in (4..).zip(largest) {
        // The preceding entry fills the shared batch as far as possible.
        let before = fill((1_000 * index..).map(decide), shares);
        let entries = [entry(1, 2 * index, &before), entry(1, 2 * index + 1, &commands)];
        apply(&mut machine, entries).await.unwrap();
    }
    let batches = table.batches.lock().clone();
    assert_eq!(batches.len(), 2, "{batches:?}");
    assert!(
        batches
            .iter()
            .all(|bytes| (2 * 1024 * 1024..=MAX_BATCH_BYTES).contains(bytes)),
        "{batches:?}"
    );
}

/// Whether the commands fit into one entry, with the records in this table.
pub(super) fn fits(table: &dyn Table, commands: &[Command], encoded: usize) -> bool {
    let record_bytes = |transaction| layout::record_bytes(table, transaction).unwrap();
    entry_size::check(
        commands,
        encoded,
        |_| SMALL_BYTES,
        record_bytes,
        |slot| layout::binding(table, slot).unwrap(),
    )
    .is_ok()
}

/// A split entry would delay the decisions in its second half by a round of replication.
#[tokio::test]
async fn a_burst_of_acknowledgements_fits_into_one_entry_once_its_records_are_known() {
    let table = Arc::new(RecordingTable::default());
    let acknowledgements: Vec<_> = (0..1_000).map(|number| acknowledge(number, [1])).collect();
    let encoded = encode_commands(&acknowledgements).len();
    assert!(!fits(&*table, &acknowledgements, encoded));
    let decisions: Vec<_> = (0..1_000).map(|number| decide(number, 2, 1)).collect();
    apply(&mut recording_machine(&table), [entry(1, 1, &decisions)])
        .await
        .unwrap();
    assert!(fits(&*table, &acknowledgements, encoded));
}

#[test]
fn a_backlog_of_acknowledgements_is_refused_without_reading_its_records() {
    let backlog: Vec<_> = (0..1_025).map(|number| acknowledge(number, [1])).collect();
    let encoded = encode_commands(&backlog).len();
    let checked = entry_size::check(
        &backlog,
        encoded,
        |_| SMALL_BYTES,
        |_| panic!("a record is read"),
        |_| None,
    );
    assert!(checked.is_err());
}

/// A registration with 64 shared addresses takes much more space than one with a single address.
#[test]
fn the_size_of_an_entry_includes_the_registrations_it_changes() {
    let witness = Witness {
        generation: Generation::of_start(u32::MAX, 0),
        position: Position(u64::MAX),
    };
    let registration = RegistryEntry {
        addresses: Addresses::Shared(
            (10..74)
                .map(|port| format!("{}:{port}", "a".repeat(253)))
                .collect(),
        ),
        witness,
    };
    // Its key is a letter and the participant's name.
    let stored = 1 + 64 + encode_registration(&registration).len();
    assert!(stored <= registration_bytes(&registration), "{stored}");
    assert_eq!(registration_bytes(&registration), REGISTRATION_BYTES);

    let entry = [Command::Acknowledge {
        transactions: [transaction(1)].into_iter().collect(),
        participants: [participant(1)].into_iter().collect(),
        witnesses: (0..300).map(|number| (participant(number), witness)).collect(),
    }];
    let encoded = encode_commands(&entry).len();
    assert!(entry_size::check(&entry, encoded, |_| SMALL_BYTES, |_| RECORD_BYTES, |_| None).is_ok());
    assert!(
        entry_size::check(
            &entry,
            encoded,
            |_| REGISTRATION_BYTES,
            |_| RECORD_BYTES,
            |_| None
        )
        .is_err()
    );
}

/// As many commands as fit into one entry.
fn fill(commands: impl Iterator<Item = Command>, fits: impl Fn(&[Command], usize) -> bool) -> Vec<Command> {
    let mut entry = Vec::new();
    for command in commands {
        entry.push(command);
        if !fits(&entry, encode_commands(&entry).len()) {
            entry.pop();
            break;
        }
    }
    entry
}

fn recording_machine(table: &Arc<RecordingTable>) -> StateMachine {
    let dynamic: Arc<dyn Table> = table.clone();
    StateMachine::open(
        dynamic,
        snapshots(&SimulatedDisk::new()),
        DiskExecutor::Tasks,
        NodeFailure::new(),
    )
    .unwrap()
}

/// Keeps the contents after each batch: the states that a crash may leave.
#[derive(Default)]
struct RecordingTable {
    table: MemoryTable,
    states: Mutex<Vec<Vec<Pair>>>,
    /// The sizes of the batches in bytes.
    batches: Mutex<Vec<usize>>,
    scans: AtomicUsize,
}

impl Table for RecordingTable {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, TableError> {
        self.table.get(key)
    }

    fn apply(&self, batch: Batch) -> Result<(), TableError> {
        self.batches.lock().push(batch.bytes());
        self.table.apply(batch)?;
        self.states.lock().push(contents(&self.table));
        Ok(())
    }

    fn scan(&self, from: &[u8], until: Option<&[u8]>, limit: usize) -> Result<Vec<Pair>, TableError> {
        self.scans.fetch_add(1, Ordering::Relaxed);
        self.table.scan(from, until, limit)
    }

    fn checkpoint(&self) -> Result<(), TableError> {
        self.table.checkpoint()
    }
}
