//! A cluster inside a test.

use std::path::PathBuf;

use futures::future::join_all;
use tokio::sync::oneshot;
use unanimo::client::Decision;
use unanimo::{Outcome, Participant, TestCluster};

use crate::counter::{Counter, options, submit};

#[tokio::test]
async fn clusters_in_one_process_share_nothing() {
    let one_test = async |_| {
        let cluster = TestCluster::start().await.unwrap();
        let counter = Participant::spawn(options(&cluster, cluster.folder()), Counter);
        let counter = counter.await.unwrap();
        assert_eq!(submit(&cluster, "count").await, Decision::Commit);
        let transaction = cluster.client().unwrap().transaction("same key");
        let outcome = transaction.call("counter", "count", ()).run().await.unwrap();
        assert!(matches!(outcome, Outcome::Committed(_)), "{outcome:?}");
        counter.shutdown().await.unwrap();
        outcome.transaction()
    };
    let mut transactions = join_all((0..4).map(one_test)).await;
    transactions.sort();
    transactions.dedup();
    assert_eq!(transactions.len(), 4);
}

/// The files below this folder that the process has open, even if they are deleted.
fn open_files(folder: &std::path::Path) -> Vec<PathBuf> {
    let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
    let files = descriptors.filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    files.filter(|file| file.starts_with(folder)).collect()
}

#[tokio::test]
async fn a_panic_stops_the_node_and_deletes_its_folder() {
    let own = tempfile::tempdir().unwrap();
    let (data, (report, folder)) = (own.path().to_owned(), oneshot::channel());
    let test = tokio::spawn(async move {
        let cluster = TestCluster::start().await.unwrap();
        // Its connections to the node stay open during the drop.
        let _counter = Participant::spawn(options(&cluster, &data), Counter)
            .await
            .unwrap();
        assert_eq!(submit(&cluster, "count").await, Decision::Commit);
        assert!(!open_files(cluster.folder()).is_empty());
        report.send(cluster.folder().to_owned()).unwrap();
        panic!("a failed assertion");
    });
    assert!(test.await.unwrap_err().is_panic());
    let folder = folder.await.unwrap();
    assert!(!folder.exists());
    unanimo_harness::retry_until_ok("the node's files to close", async || {
        let open = open_files(&folder);
        open.is_empty().then_some(()).ok_or(open)
    })
    .await;
}
