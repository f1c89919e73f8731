//! Commands, entries, and storage on simulated disks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use openraft::EntryPayload;
use openraft::storage::IOFlushed;
use openraft::type_config::TypeConfigExt;
use unanimo_core::table::{Addresses, Command, KeyBinding, KeySlot, Proposal, RegistryEntry, Witness};
use unanimo_core::{
    ClientId, ClusterId, Decision, Generation, IdempotencyKey, Members, ParticipantId, Position, RequestHash,
    Timestamp, TransactionId,
};
use unanimo_journal::{DiskExecutor, Options, SimulatedDisk};
use unanimo_proto::storage::encode_commands;
use unanimo_table::{MemoryTable, Table};

use crate::raft::NodeId;
use crate::raft::adapter::type_config::{Commands, Entry, LogId, TypeConfig};
use crate::raft::failure::NodeFailure;
use crate::raft::log::record::LogIdentity;
use crate::raft::snapshot::store::SnapshotStore;
use crate::raft::state_machine::StateMachine;

pub(super) fn cluster_id() -> ClusterId {
    crate::mutants::plant_selected().unwrap();
    ClusterId::new("test").unwrap()
}

pub(super) fn identity() -> LogIdentity {
    LogIdentity {
        cluster: cluster_id(),
        node: NodeId(1),
    }
}

pub(super) fn transaction(number: u64) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1_700_000_000_000), u128::from(number))
}

pub(super) fn participant(number: u64) -> ParticipantId {
    ParticipantId::new(&format!("p{number}")).unwrap()
}

fn members(numbers: impl IntoIterator<Item = u64>) -> Members {
    numbers.into_iter().map(participant).collect()
}

/// A commit by the first `count` participants, whose votes carry `position`.
pub(super) fn decide(number: u64, count: u64, position: u64) -> Command {
    let all = members(0..count);
    let witness = Witness {
        generation: Generation(1),
        position: Position(position),
    };
    Command::Decide(Proposal {
        transaction: transaction(number),
        decision: Decision::Commit,
        request_hash: RequestHash::of_members(&all),
        unacknowledged: all.clone(),
        witnesses: all
            .iter()
            .map(|member| (member.clone(), witness))
            .collect::<BTreeMap<_, _>>(),
        members: all,
        decided_at: Timestamp::from_unix_ms(1_700_000_000_000 + number),
        results: Default::default(),
    })
}

/// The slot of key `number` for a client. Client 0 gets the slot of the key's first user, which carries no
/// client name.
pub(super) fn slot(number: u64, client: u64) -> KeySlot {
    KeySlot {
        key: IdempotencyKey::new(&format!("key {number}")).unwrap(),
        client: (client > 0).then(|| ClientId::new(&format!("client-{client}")).unwrap()),
    }
}

/// Binds key `number` to transaction `of`.
pub(super) fn bind(number: u64, of: u64) -> Command {
    bind_as(0, number, of)
}

/// Binds key `number` to transaction `of` for a client. Client 0 is a plaintext caller without a name.
pub(super) fn bind_as(client: u64, number: u64, of: u64) -> Command {
    let KeySlot { key, client } = slot(number, client);
    let binding = KeyBinding {
        transaction: transaction(of),
        request_hash: RequestHash::of_members(&members([of])),
        owner: client,
        holder: None,
        others: Default::default(),
        attempt: Default::default(),
    };
    Command::Bind {
        key,
        binding,
        after: None,
    }
}

pub(super) fn acknowledge(number: u64, from: impl IntoIterator<Item = u64>) -> Command {
    Command::Acknowledge {
        transactions: vec![transaction(number)],
        participants: members(from),
        witnesses: std::collections::BTreeMap::new(),
    }
}

pub(super) fn register(number: u64, generation: u64, position: u64) -> Command {
    let witness = Witness {
        generation: Generation(generation),
        position: Position(position),
    };
    Command::Register {
        participant: participant(number),
        registration: RegistryEntry {
            addresses: Addresses::One(format!("10.0.0.{number}:{generation}")),
            witness,
        },
    }
}

pub(super) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

pub(super) fn entry(term: u64, index: u64, commands: &[Command]) -> Entry {
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Normal(Commands(encode_commands(commands))),
    }
}

pub(super) fn membership(term: u64, index: u64, voters: impl IntoIterator<Item = u64>) -> Entry {
    let voters: BTreeSet<u64> = voters.into_iter().collect();
    let membership = openraft::Membership::new_with_defaults(vec![voters], []);
    Entry {
        log_id: log_id(term, index),
        payload: EntryPayload::Membership(membership),
    }
}

/// Limits so small that a few appends need several writes, and a short log spans several segments.
pub(super) fn small_journal() -> Options {
    Options {
        segment_bytes: 4096,
        max_record_bytes: 1024,
        max_group_bytes: 400,
        ..Options::new("raft log")
    }
}

pub(super) fn snapshots(disk: &SimulatedDisk) -> Arc<SnapshotStore> {
    Arc::new(SnapshotStore::open(Arc::new(disk.clone()), cluster_id()).unwrap())
}

pub(super) fn state_machine(table: &MemoryTable, snapshots: &Arc<SnapshotStore>) -> StateMachine {
    let table: Arc<dyn Table> = Arc::new(table.clone());
    StateMachine::open(
        table,
        Arc::clone(snapshots),
        DiskExecutor::Tasks,
        NodeFailure::new(),
    )
    .unwrap()
}

/// All entries, with every binding under its `k` key, wherever it is stored.
pub(super) fn contents(table: &dyn Table) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut entries = Vec::new();
    for (key, mut value) in table.scan(&[], None, usize::MAX).unwrap() {
        if key[0] == b't' && !value.is_empty() {
            let binding = [&[0x0A, 16], &key[1..17], &std::mem::take(&mut value)[..]].concat();
            entries.push(([b"k", &key[17..]].concat(), binding));
        }
        entries.push((key, value));
    }
    entries.sort();
    entries
}

/// Applies entries without responders.
pub(super) async fn apply(
    machine: &mut StateMachine,
    entries: impl IntoIterator<Item = Entry>,
) -> io::Result<()> {
    use openraft::storage::RaftStateMachine as _;
    let entries: Vec<_> = entries.into_iter().map(|entry| Ok((entry, None))).collect();
    machine.apply(futures::stream::iter(entries)).await
}

/// A callback for an append, and its result.
pub(super) fn flush_callback() -> (
    IOFlushed<TypeConfig>,
    impl Future<Output = io::Result<()>> + Send + 'static,
) {
    let (sender, answer) = <TypeConfig as TypeConfigExt>::oneshot();
    let answer = async move {
        answer
            .await
            .unwrap_or_else(|_| Err(io::Error::other("callback dropped")))
    };
    (IOFlushed::signal(sender), answer)
}

pub(super) struct SeededRng(pub(super) u64);

impl SeededRng {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}
