//! `Participant::spawn` and `Participant::ready`.

use std::net::TcpListener;
use std::time::Duration;

use unanimo::client::Decision;
use unanimo::participant::{ReadyError, ServeError, StartError, StopReason};
use unanimo::{Cluster, Participant, TestCluster};
use unanimo_harness::{InProcessCluster, PortBlock, eventually, within_patience};

use crate::counter::{BREAK, Counter, options, submit};

#[tokio::test]
async fn ready_names_the_missing_coordinator_and_succeeds_once_it_runs() {
    let nodes = InProcessCluster::new("late", 1, "limits.longest_voting_timeout_ms = 60000");
    let cluster = Cluster::new("late", nodes.addresses()).unwrap();
    let mut options = options(&cluster, nodes.folder());
    options.address = nodes.spare_address(0);
    options.ready_within = Duration::from_millis(100);
    let participant = Participant::start(options, Counter).await.unwrap();
    let error = eventually("a failed registration", async || {
        let error = participant.ready().await.unwrap_err();
        matches!(
            error,
            ReadyError::TimedOut {
                last_error: Some(_),
                ..
            }
        )
        .then_some(error)
    });
    let error = format!("{:?}", error.await);
    assert!(
        error.contains(&nodes.address()) && error.contains("unanimo dev"),
        "{error}"
    );

    nodes.spawn(1);
    eventually("the registration", async || participant.ready().await.ok()).await;
    assert!(participant.statistics().registered);
    participant.shutdown().await;
    let stopped = participant.ready().await;
    assert!(
        matches!(stopped, Err(ReadyError::Stopped(StopReason::Shutdown))),
        "{stopped:?}"
    );
}

#[tokio::test]
async fn a_participant_that_is_not_ready_is_shut_down() {
    let (ports, folder) = (PortBlock::claim().unwrap(), tempfile::tempdir().unwrap());
    let mut options = options(&Cluster::new("dev", [ports.address(0)]).unwrap(), folder.path());
    options.address = ports.address(1);
    options.ready_within = Duration::from_millis(100);
    let error = Participant::spawn(options, Counter).await.err().unwrap();
    assert!(
        matches!(error, StartError::NotReady(ReadyError::TimedOut { .. })),
        "{error}"
    );
    TcpListener::bind(ports.address(1)).unwrap();
}

#[tokio::test]
async fn a_refusal_by_the_cluster_ends_the_wait() {
    let cluster = TestCluster::start().await.unwrap();
    let other = Cluster::new("other", cluster.coordinators()).unwrap();
    let spawned = Participant::spawn(options(&other, cluster.folder()), Counter).await;
    let error = spawned.err().unwrap();
    assert!(
        matches!(
            error,
            StartError::NotReady(ReadyError::Stopped(StopReason::Refused { .. }))
        ),
        "{error}"
    );
}

#[tokio::test]
async fn an_unusable_address_is_named_before_anything_is_written() {
    let (busy, folder) = (
        TcpListener::bind("127.0.0.1:0").unwrap(),
        tempfile::tempdir().unwrap(),
    );
    let busy = busy.local_addr().unwrap().to_string();
    for (address, problem) in [(busy.as_str(), "cannot listen"), ("localhost", "names no port")] {
        let mut options = options(&Cluster::new("dev", [&busy]).unwrap(), folder.path());
        options.address = address.to_owned();
        let error = Participant::spawn(options, Counter)
            .await
            .err()
            .unwrap()
            .to_string();
        assert!(error.contains(address) && error.contains(problem), "{error}");
    }
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn a_signal_ends_the_server_without_an_error() {
    let cluster = TestCluster::start().await.unwrap();
    let counter = Participant::spawn(options(&cluster, cluster.folder()), Counter);
    let counter = counter.await.unwrap();
    let participant = counter.participant().clone();
    assert!(!counter.address().ends_with(":0"));
    let signal = async { assert_eq!(submit(&cluster, "count").await, Decision::Commit) };
    counter.shutdown_after(signal).await.unwrap();
    assert!(matches!(participant.stopped().await, StopReason::Shutdown));
}

#[tokio::test]
async fn a_failure_of_the_participant_ends_the_wait_with_an_error() {
    let cluster = TestCluster::start().await.unwrap();
    let counter = Participant::spawn(options(&cluster, cluster.folder()), Counter);
    let counter = counter.await.unwrap();
    let same = cluster.clone();
    tokio::spawn(async move { submit(&same, BREAK).await });
    let error = within_patience("the failure", counter.wait()).await.unwrap_err();
    assert!(
        matches!(
            error,
            ServeError::Stopped(StopReason::ResourceManagerFailed { .. })
        ),
        "{error}"
    );
}
