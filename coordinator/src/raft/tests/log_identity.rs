//! The log of another node or cluster is refused.

use std::sync::Arc;

use openraft::storage::RaftLogStorage as _;
use unanimo_core::ClusterId;
use unanimo_journal::{DiskExecutor, RunningWriter, SimulatedDisk};

use super::fixture::{decide, entry, flush_callback, identity, log_id, small_journal};
use crate::raft::adapter::type_config::Vote;
use crate::raft::log::record::LogIdentity;
use crate::raft::log::store::LogStore;
use crate::raft::{NodeId, StartError};

async fn write_log(disk: &SimulatedDisk, purged: bool) {
    let (mut log, writer) =
        LogStore::open(Arc::new(disk.clone()), small_journal(), identity(), 0, None).unwrap();
    let writer = RunningWriter::start(writer, DiskExecutor::Tasks).unwrap();
    log.save_vote(&Vote::new(1, 1)).await.unwrap();
    for index in 0..40 {
        let (callback, durable) = flush_callback();
        log.append([entry(1, index, &[decide(index, 2, index)])], callback)
            .await
            .unwrap();
        durable.await.unwrap();
    }
    if purged {
        log.purge(log_id(1, 38)).await.unwrap();
    }
    log.journal().close();
    writer.ended().await;
}

#[tokio::test]
async fn the_log_of_another_node_or_cluster_is_refused_with_both_names() {
    for purged in [false, true] {
        let disk = SimulatedDisk::new();
        write_log(&disk, purged).await;
        let strangers = [
            LogIdentity {
                node: NodeId(2),
                ..identity()
            },
            LogIdentity {
                cluster: ClusterId::new("other").unwrap(),
                ..identity()
            },
        ];
        for stranger in strangers {
            let opened = LogStore::open(Arc::new(disk.clone()), small_journal(), stranger.clone(), 0, None);
            let Err(error) = opened.map(drop) else {
                panic!("{stranger:?} opened the log of {:?}", identity())
            };
            let message = error.to_string();
            assert!(message.contains("n1 of cluster test"), "{message}");
            let stranger = format!("{} of cluster {}", stranger.node, stranger.cluster);
            assert!(message.contains(&stranger), "{message}");
        }
        let (log, _writer) = LogStore::open(Arc::new(disk), small_journal(), identity(), 0, None).unwrap();
        assert_eq!(log.bounds(), (purged.then(|| log_id(1, 38)), Some(log_id(1, 39))));
    }
}

/// The journal wraps this error in its own, so the log store has to unwrap it.
#[tokio::test]
async fn a_foreign_log_is_reported_as_its_own_error_variant() {
    let disk = SimulatedDisk::new();
    write_log(&disk, false).await;
    let stranger = LogIdentity {
        node: NodeId(9),
        ..identity()
    };
    let opened = LogStore::open(Arc::new(disk), small_journal(), stranger, 0, None).map(drop);
    assert!(matches!(
        opened,
        Err(StartError::OtherOwner {
            found: NodeId(1),
            expected: NodeId(9),
            ..
        })
    ));
}
