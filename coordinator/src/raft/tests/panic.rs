//! A panic in a task that a node needs stops the node.

use std::sync::Arc;

use openraft::BasicNode;
use tokio::time::timeout;
use tonic::transport::Channel;
use unanimo_journal::SimulatedDisk;
use unanimo_table::MemoryTable;
use unanimo_transport::{BadAddress, Connector};

use super::cluster::node::DEADLINE;
use super::cluster::single_node::{single_node_parts, start_leader};
use super::fixture::decide;
use crate::raft::{Cause, ReplicaParts};

/// Panics in the task that connects to another node.
struct PanickingConnector;

impl Connector for PanickingConnector {
    fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        panic!("injected panic while connecting to {address}")
    }
}

#[tokio::test]
async fn a_panic_in_a_replication_task_fails_the_replica() {
    let (options, parts) =
        single_node_parts(&SimulatedDisk::new(), &MemoryTable::new(), &SimulatedDisk::new());
    let parts = ReplicaParts {
        connector: Arc::new(PanickingConnector),
        ..parts
    };
    let replica = start_leader(options, parts).await;
    let mut failed = replica.watch_failure();
    assert_eq!(*failed.borrow(), None);
    // Commits the first membership.
    replica.propose(vec![decide(1, 1, 1)]).await.unwrap();
    // The only voter commits this change alone, then replicates to the new node.
    let added = replica
        .shared
        .raft
        .add_learner(2, BasicNode::new("127.0.0.1:2"), false);
    added.await.unwrap();
    let cause = timeout(DEADLINE, failed.wait_for(Option::is_some)).await;
    let cause = cause.unwrap().unwrap().clone().unwrap();
    assert!(matches!(cause, Cause::Panic { .. }), "{cause:?}");
    assert!(
        cause
            .to_string()
            .contains("injected panic while connecting to 127.0.0.1:2"),
        "{cause}"
    );
    replica.shutdown().await;
}
