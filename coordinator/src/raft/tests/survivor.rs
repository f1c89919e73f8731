//! The state that a new cluster takes over from the last surviving node of a lost cluster.

use std::sync::Arc;

use openraft::storage::RaftLogStorage as _;
use unanimo_journal::{DiskExecutor, RunningWriter, SimulatedDisk};
use unanimo_table::MemoryTable;

use super::fixture::{cluster_id, decide, entry, flush_callback, identity, log_id, register, small_journal};
use crate::raft::adapter::type_config::Vote;
use crate::raft::log::store::LogStore;
use crate::raft::{BackupContents, NodeId, Survivor, SurvivorParts};

/// A log whose last entry was not known to be committed.
async fn write_log(disk: &SimulatedDisk) {
    let opened = LogStore::open(Arc::new(disk.clone()), small_journal(), identity(), 0, None);
    let (mut log, writer) = opened.unwrap();
    let writer = RunningWriter::start(writer, DiskExecutor::Tasks).unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    let entries = [
        entry(1, 0, &[register(1, 1, 1)]),
        entry(1, 1, &[decide(1, 2, 2)]),
        entry(1, 2, &[decide(2, 2, 3), register(2, 1, 1)]),
    ];
    let (callback, durable) = flush_callback();
    log.append(entries, callback).await.unwrap();
    durable.await.unwrap();
    log.save_committed(Some(log_id(1, 1))).await.unwrap();
    log.journal().close();
    writer.ended().await;
}

/// A later leader may have replaced an uncommitted decision with a different one, which the participants may
/// already have applied.
#[tokio::test]
async fn decisions_beyond_the_commit_position_are_not_recovered() {
    let disk = SimulatedDisk::new();
    write_log(&disk).await;
    let parts = SurvivorParts {
        cluster: cluster_id(),
        node: NodeId(1),
        log: Arc::new(disk),
        journal: small_journal(),
        snapshots: Arc::new(SimulatedDisk::new()),
        new_table: Arc::new(MemoryTable::new()),
        new_snapshots: Arc::new(SimulatedDisk::new()),
    };
    let survivor = Survivor::read(parts).await.unwrap();
    assert_eq!(survivor.committed, 1);
    let contents = BackupContents::read(survivor.backup).unwrap();
    assert_eq!(
        (contents.index, contents.decisions, contents.participants),
        (2, 1, 2)
    );
}
