//! With continuous decisions, table and disk usage stay bounded by one retention window (R7).

use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;
use unanimo_core::table::{Command, Horizon, Proposal};
use unanimo_core::{Decision, Members, RequestHash, Timestamp, TransactionId};
use unanimo_journal::{DiskExecutor, SimulatedDisk};
use unanimo_table::{SledOptions, SledTable, Table, WriteBackTable};

use super::fixture::{apply, entry, participant, snapshots};
use crate::raft::adapter::type_config::Entry;
use crate::raft::failure::NodeFailure;
use crate::raft::state_machine::StateMachine;
use crate::raft::table::expiry;
use crate::raft::table::layout::{RECORDS, UNENDED, packed_table};

const WINDOWS: u64 = 20;
/// Commands per entry.
const GROUP: usize = 64;
/// Transactions per window, at a thousand a second.
const WINDOW: u64 = 16_000;
/// Transactions per tick. For a window this short, `time_step` is a tenth of the window.
const TICK: u64 = 1_600;
/// Maximum records that one command forgets.
const PAGE: usize = 1024;

fn transaction(number: u64) -> TransactionId {
    TransactionId::new(time(number), u128::from(number))
}

fn time(number: u64) -> Timestamp {
    Timestamp::from_unix_ms(1_700_000_000_000 + number)
}

/// A decision and its acknowledgement.
fn run(number: u64, members: &Members) -> [Command; 2] {
    let decide = Command::Decide(Proposal {
        transaction: transaction(number),
        decision: Decision::Commit,
        request_hash: RequestHash::of_members(members),
        unacknowledged: members.clone(),
        witnesses: std::collections::BTreeMap::new(),
        members: members.clone(),
        decided_at: time(number),
        results: Default::default(),
    });
    let acknowledge = Command::Acknowledge {
        transactions: vec![transaction(number)],
        participants: members.clone(),
        witnesses: std::collections::BTreeMap::new(),
    };
    [decide, acknowledge]
}

pub(super) fn bytes_in(folder: &Path) -> u64 {
    let size = |entry: std::fs::DirEntry| {
        let metadata = entry.metadata().unwrap();
        if metadata.is_dir() {
            bytes_in(&entry.path())
        } else {
            metadata.len()
        }
    };
    std::fs::read_dir(folder)
        .unwrap()
        .map(Result::unwrap)
        .map(size)
        .sum()
}

#[derive(Default)]
struct Log {
    length: u64,
}

impl Log {
    fn entry(&mut self, commands: &[Command]) -> Entry {
        self.length += 1;
        entry(1, self.length, commands)
    }
}

#[tokio::test]
async fn the_table_stays_bounded_over_many_windows() {
    let folder = TempDir::new().unwrap();
    let opened = SledTable::open(folder.path().join("table"), SledOptions::new("packed decision")).unwrap();
    // As in a node, but without the background writer: checkpoints flush the memtable.
    let (table, _) = WriteBackTable::new(Arc::new(packed_table(Arc::new(opened.table))));
    let table: Arc<dyn Table> = Arc::new(table);
    let store = snapshots(&SimulatedDisk::new());
    let mut machine =
        StateMachine::open(Arc::clone(&table), store, DiskExecutor::Tasks, NodeFailure::new()).unwrap();
    let mut log = Log::default();
    let members: Members = [participant(1)].into();
    let (mut records, mut sizes) = (Vec::new(), Vec::new());
    for begun in (0..WINDOWS * WINDOW).step_by(TICK as usize) {
        let (decisions, acknowledgements): (Vec<_>, Vec<_>) = (begun..begun + TICK)
            .map(|number| run(number, &members).into())
            .unzip();
        let commands = decisions.chunks(GROUP).zip(acknowledgements.chunks(GROUP));
        let entries: Vec<Entry> = commands
            .flat_map(|(decisions, acknowledgements)| [log.entry(decisions), log.entry(acknowledgements)])
            .collect();
        apply(&mut machine, entries).await.unwrap();
        tick(&mut machine, &*table, &mut log, begun + TICK).await;
        table.checkpoint().unwrap();
        if (begun + TICK).is_multiple_of(WINDOW) {
            records.push(table.scan(RECORDS.0, Some(RECORDS.1), usize::MAX).unwrap().len() as u64);
            sizes.push(bytes_in(folder.path()));
        }
    }
    // Exactly one window is kept.
    assert!(records[1..].iter().all(|found| *found == WINDOW), "{records:?}");
    assert!(
        table
            .scan(UNENDED.0, Some(UNENDED.1), usize::MAX)
            .unwrap()
            .is_empty(),
        "unfinished transactions"
    );
    // sled reuses space only once its log has several segments, so the baseline is the largest size in the
    // first half of the run.
    let (first_half, second_half) = sizes.split_at(sizes.len() / 2);
    let (usual, later) = (
        first_half.iter().max().unwrap(),
        second_half.iter().max().unwrap(),
    );
    assert!(later * 10 <= usual * 12, "the directory grows: {sizes:?}");
}

/// The commands that a leader proposes at each tick.
async fn tick(machine: &mut StateMachine, table: &dyn Table, log: &mut Log, now: u64) {
    let Some(before) = now.checked_sub(WINDOW) else {
        return;
    };
    let advance = Command::Advance(Horizon {
        time: time(now),
        watermark: TransactionId::first_at(time(before)),
    });
    let advance = log.entry(&[advance]);
    apply(machine, [advance]).await.unwrap();
    let mut after = None;
    while let Some(page) = expiry::scan_expired_records(table, None, after, PAGE).unwrap() {
        after = Some(page.last);
        let forget = log.entry(&[Command::Forget {
            transactions: page.expired,
        }]);
        apply(machine, [forget]).await.unwrap();
    }
}
