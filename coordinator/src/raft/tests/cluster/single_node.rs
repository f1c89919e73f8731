//! Single replicas on simulated disks: failed storage, stale or lost tables and logs, limits.

use std::sync::Arc;

use tokio::time::timeout;
use unanimo_journal::{Options, RealDisk, SimulatedDisk, UnsyncedLoss};
use unanimo_table::{Batch, MemoryTable, Table as _};
use unanimo_transport::TcpConnector;

use super::node::DEADLINE;
use crate::raft::table::layout::unended_key;
use crate::raft::tests::fixture::{cluster_id, contents, decide, register, transaction};
use crate::raft::{
    DiskExecutor, NodeId, ProposeError, Replica, ReplicaOptions, ReplicaParts, Role, StartError,
};

pub(in crate::raft::tests) fn single_node_parts(
    log: &SimulatedDisk,
    table: &MemoryTable,
    snapshots: &SimulatedDisk,
) -> (ReplicaOptions, ReplicaParts) {
    let options = ReplicaOptions::new(cluster_id(), NodeId(1), "127.0.0.1:1");
    let parts = ReplicaParts {
        log_disk: Arc::new(log.clone()),
        snapshot_disk: Arc::new(snapshots.clone()),
        table: Arc::new(table.clone()),
        connector: TcpConnector::shared(),
        journal_options: Options {
            segment_bytes: 8 * 1024 * 1024,
            max_record_bytes: 4 * 1024 * 1024,
            ..Options::new("raft log")
        },
        background: DiskExecutor::Tasks,
    };
    (options, parts)
}

pub(super) async fn start_single_node(
    log: &SimulatedDisk,
    table: &MemoryTable,
    snapshots: &SimulatedDisk,
) -> Replica {
    let (options, parts) = single_node_parts(log, table, snapshots);
    start_leader(options, parts).await
}

/// Starts a replica that is the only voter, and waits until it leads.
pub(in crate::raft::tests) async fn start_leader(options: ReplicaOptions, parts: ReplicaParts) -> Replica {
    let (replica, _service) = Replica::start(options, parts).await.unwrap();
    if !replica.is_formed() {
        replica
            .form([(NodeId(1), "127.0.0.1:1".to_owned())].into())
            .await
            .unwrap();
    }
    let mut leadership = replica.leadership();
    timeout(DEADLINE, leadership.wait_for(|now| now.this_node_leads))
        .await
        .unwrap()
        .unwrap();
    replica
}

/// R10: a failed write stops the replica and is reported to the process.
#[tokio::test]
async fn a_failed_write_of_log_or_table_stops_the_replica() {
    for part in ["log", "table"] {
        let (log, table) = (SimulatedDisk::new(), MemoryTable::new());
        let replica = start_single_node(&log, &table, &SimulatedDisk::new()).await;
        replica.propose(vec![decide(1, 1, 1)]).await.unwrap();
        assert!(replica.watch_failure().borrow().is_none());
        match part {
            "log" => log.fail_nth_sync(1, UnsyncedLoss::Nothing),
            _ => table.fail_next_apply(),
        }
        let proposed = replica.propose(vec![decide(2, 1, 1)]).await;
        assert!(
            matches!(proposed, Err(ProposeError::Failed(_) | ProposeError::Unknown)),
            "{part}: {proposed:?}"
        );
        let mut failed = replica.watch_failure();
        let reason = timeout(DEADLINE, failed.wait_for(Option::is_some))
            .await
            .unwrap()
            .unwrap()
            .clone()
            .unwrap()
            .to_string();
        assert!(reason.contains(part), "{part}: {reason}");
        let mut leadership = replica.leadership();
        timeout(DEADLINE, leadership.wait_for(|now| !now.this_node_leads))
            .await
            .unwrap()
            .unwrap();
        let later = replica.propose(vec![decide(3, 1, 1)]).await;
        assert!(matches!(later, Err(ProposeError::Failed(_))), "{part}: {later:?}");
        assert_eq!(replica.status().role, Role::Stopped);
        replica.shutdown().await;
    }
}

/// R10: reads report a failed table too. Otherwise an idle leader would keep leading, and answer no calls.
#[tokio::test]
async fn a_failed_read_of_the_table_stops_the_replica() {
    type Read = fn(&Replica) -> bool;
    let reads: [Read; 5] = [
        |replica| replica.record(transaction(1)).is_err(),
        |replica| replica.horizon().is_err(),
        |replica| replica.unended(None, 1).is_err(),
        |replica| replica.registrations(None, 1).is_err(),
        |replica| replica.scan_expired_records(None, 1).is_err(),
    ];
    for read in reads {
        let table = MemoryTable::new();
        let replica = start_single_node(&SimulatedDisk::new(), &table, &SimulatedDisk::new()).await;
        // The write bypasses the replica, which therefore does not notice the failure.
        table.fail_next_apply();
        let mut batch = Batch::new();
        batch.put("key", "value");
        assert!(table.apply(batch).is_err());
        assert_eq!(*replica.watch_failure().borrow(), None);
        assert!(read(&replica));
        let reason = replica.watch_failure().borrow().clone().unwrap().to_string();
        assert!(reason.contains("table"), "{reason}");
        replica.shutdown().await;
    }
}

/// The table may reach the disk before the log. Such a table is kept, and the log resumes after the table's
/// position.
#[tokio::test]
async fn a_table_ahead_of_the_log_is_kept() {
    let (log, table, snapshots) = (SimulatedDisk::new(), MemoryTable::new(), SimulatedDisk::new());
    let replica = start_single_node(&log, &table, &snapshots).await;
    replica.propose(vec![decide(1, 1, 1)]).await.unwrap();
    let earlier = log.fork();
    for number in 2..30 {
        replica.propose(vec![decide(number, 1, 1)]).await.unwrap();
    }
    let applied = replica.status().applied;
    replica.shutdown().await;
    drop(replica);
    let (log, before) = (earlier, contents(&table));
    log.crash_losing_everything();
    let replica = start_single_node(&log, &table, &snapshots).await;
    assert_eq!(replica.status().purged, applied);
    assert!(replica.status().snapshot >= applied);
    for (key, value) in before.iter().filter(|(key, _)| key.starts_with(b"d")) {
        assert!(contents(&table).contains(&(key.clone(), value.clone())));
    }
    replica.propose(vec![decide(50, 1, 1)]).await.unwrap();
    assert!(replica.record(transaction(50)).unwrap().is_some());
    replica.shutdown().await;
}

/// A stale copy of the log lacks later votes, so the node must not vote with it.
#[tokio::test]
async fn a_log_older_than_the_table_is_refused() {
    let (log, table, snapshots) = (SimulatedDisk::new(), MemoryTable::new(), SimulatedDisk::new());
    let replica = start_single_node(&log, &table, &snapshots).await;
    replica.propose(vec![decide(1, 1, 1)]).await.unwrap();
    replica.shutdown().await;
    let earlier = log.fork();
    let term = replica.status().term;
    drop(replica);
    // Each start begins a new term.
    let replica = start_single_node(&log, &table, &snapshots).await;
    assert!(replica.status().term > term);
    replica.propose(vec![decide(2, 1, 1)]).await.unwrap();
    replica.shutdown().await;
    drop(replica);
    let (options, parts) = single_node_parts(&earlier, &table, &snapshots);
    let started = Replica::start(options, parts).await.map(drop);
    assert!(
        matches!(started, Err(StartError::OldLog { vote_term, entry_term, .. }) if vote_term == term && entry_term > term),
        "{started:?}"
    );
    // The newest log is accepted.
    start_single_node(&log, &table, &snapshots).await.shutdown().await;
}

#[tokio::test]
async fn a_snapshot_requested_during_another_one_covers_the_later_entries() {
    let (log, table, snapshots) = (SimulatedDisk::new(), MemoryTable::new(), SimulatedDisk::new());
    let (options, mut parts) = single_node_parts(&log, &table, &snapshots);
    parts.background = DiskExecutor::Threads;
    let replica = start_leader(options, parts).await;
    // A large table, so that a snapshot takes much longer than a proposal.
    for entry in 0..20 {
        let decisions = (0..250).map(|number| decide(entry * 250 + number, 2, 1));
        replica.propose(decisions.collect::<Vec<_>>()).await.unwrap();
    }
    for number in 5000..5005 {
        replica.propose(vec![decide(2 * number, 2, 1)]).await.unwrap();
        let later = async {
            replica.propose(vec![decide(2 * number + 1, 2, 1)]).await.unwrap();
            replica.take_snapshot().await
        };
        let both = timeout(DEADLINE, async {
            tokio::try_join!(replica.take_snapshot(), later)
        });
        both.await.unwrap().unwrap();
    }
    replica.shutdown().await;
}

#[tokio::test]
async fn a_stale_table_is_brought_up_to_date() {
    for seed in 0..12 {
        let (log, table, snapshots) = (SimulatedDisk::new(), MemoryTable::new(), SimulatedDisk::new());
        let replica = start_single_node(&log, &table, &snapshots).await;
        for number in 0..20 {
            replica
                .propose(vec![decide(number, 2, 1), register(number, 1, number)])
                .await
                .unwrap();
            if number == 10 {
                replica.take_snapshot().await.unwrap();
            }
        }
        let expected = contents(&table);
        let (log, snapshots) = (log.fork(), snapshots.fork());
        replica.shutdown().await;
        // A new table, because the shutdown has written a checkpoint of the old one.
        let stale_table = MemoryTable::new();
        if seed % 2 == 0 {
            // The stale table gets some of the decisions that the snapshot contains.
            let mut batch = Batch::new();
            for (key, value) in expected
                .iter()
                .filter(|(key, _)| key.starts_with(b"d"))
                .take(seed as usize)
            {
                batch.put(key.clone(), value.clone());
            }
            stale_table.apply(batch).unwrap();
        }
        log.crash(seed);
        snapshots.crash(seed);
        let replica = start_single_node(&log, &stale_table, &snapshots).await;
        timeout(DEADLINE, replica.read_barrier()).await.unwrap().unwrap();
        let found = contents(&stale_table);
        let records = |contents: &[(Vec<u8>, Vec<u8>)]| {
            contents
                .iter()
                .filter(|(key, _)| !key.starts_with(b"m"))
                .cloned()
                .collect::<Vec<_>>()
        };
        assert!(records(&found) == records(&expected), "seed {seed}");
        replica.shutdown().await;
    }
}

#[tokio::test]
async fn oversized_commands_are_refused_before_they_are_proposed() {
    let replica = start_single_node(&SimulatedDisk::new(), &MemoryTable::new(), &SimulatedDisk::new()).await;
    let last = replica.status().last_log;
    let mut long = register(1, 1, 1);
    if let unanimo_core::table::Command::Register { registration, .. } = &mut long {
        registration.addresses = unanimo_core::table::Addresses::One("x".repeat(50_000));
    }
    let refused = replica.propose(vec![long]).await;
    assert!(
        matches!(refused, Err(ProposeError::TooLarge { .. })),
        "{refused:?}"
    );
    let many = (0..50_000).map(|number| decide(number, 4, 1)).collect::<Vec<_>>();
    let refused = replica.propose(many).await;
    assert!(
        matches!(refused, Err(ProposeError::TooLarge { .. })),
        "{refused:?}"
    );
    assert_eq!(replica.status().last_log, last);
    let large = (0..5000).map(|number| decide(number, 4, 1)).collect::<Vec<_>>();
    assert_eq!(replica.propose(large).await.unwrap().len(), 5000);
    replica.shutdown().await;
}

#[tokio::test]
async fn a_journal_too_small_for_an_entry_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let parts = ReplicaParts {
        log_disk: Arc::new(RealDisk::open(folder.path().join("log")).unwrap()),
        snapshot_disk: Arc::new(SimulatedDisk::new()),
        table: Arc::new(MemoryTable::new()),
        connector: TcpConnector::shared(),
        journal_options: Options {
            max_record_bytes: 1024 * 1024,
            ..Options::new("raft log")
        },
        background: DiskExecutor::Threads,
    };
    let options = ReplicaOptions::new(cluster_id(), NodeId(1), "127.0.0.1:1");
    let refused = timeout(DEADLINE, Replica::start(options, parts))
        .await
        .unwrap()
        .map(drop);
    assert!(matches!(refused, Err(StartError::Options { .. })), "{refused:?}");
}

#[tokio::test]
async fn only_the_last_page_of_unended_transactions_is_empty() {
    let table = MemoryTable::new();
    let replica = start_single_node(&SimulatedDisk::new(), &table, &SimulatedDisk::new()).await;
    replica.propose(vec![decide(2, 1, 1)]).await.unwrap();
    // Plants a stale index key, which a scan sees if the transaction ends before the scan reads its record.
    let mut ended = Batch::new();
    ended.put(unended_key(transaction(1)), []);
    table.apply(ended).unwrap();
    let page = replica.unended(None, 1).unwrap();
    assert_eq!(page.first().map(|(first, _)| *first), Some(transaction(2)));
    assert_eq!(replica.unended(Some(transaction(2)), 1).unwrap(), []);
    replica.shutdown().await;
}
