//! Both kinds of cluster, with real nodes. The tests of the examples run nodes as processes, and kill them.

#![cfg(feature = "coordinator")]
#![allow(clippy::unwrap_used)]

mod killer;

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use unanimo_coordinator::Config;
use unanimo_harness::{
    Cluster, ClusterOptions, InProcessCluster, PATIENCE, StatusClient, eventually_blocking, wait_until,
};
use unanimo_transport::TcpConnector;

/// Options whose program only logs its arguments, and then waits for its parent's end.
fn stand_in() -> ClusterOptions {
    ClusterOptions {
        subcommand: ["-c", r#"echo "$@"; exec cat"#, "sh"].map(str::to_owned).to_vec(),
        ..ClusterOptions::new("test", "/bin/sh")
    }
}

fn config(cluster: &Cluster<u64>, node: u64) -> Config {
    Config::load(&cluster.folder().join(format!("{node}.toml"))).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_in_the_process_elect_a_leader_and_catch_up() {
    let cluster = InProcessCluster::start("test", 3, "retention.window_seconds = 7777");
    assert_eq!(cluster.config(2).retention.window_seconds, 7777);
    assert!(!cluster.addresses().contains(&cluster.spare_address(0)));
    let client = StatusClient::new((1..).zip(cluster.addresses()), &TcpConnector::default()).unwrap();
    wait_until("three nodes that agree", async || client.all_caught_up().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_of_a_cluster_with_tls_is_found() {
    let folder = tempfile::tempdir().unwrap();
    let options = ClusterOptions {
        tls: true,
        ..stand_in()
    };
    let mut cluster = Cluster::launch(folder.path(), options, |node| node).unwrap();
    let error = cluster.wait_for_leader(Duration::ZERO).await.unwrap_err();
    assert!(error.to_string().contains("there is no leader"), "{error}");

    for node in cluster.nodes() {
        tokio::spawn(unanimo_coordinator::run(config(&cluster, node), pending()));
    }
    let leader = cluster.wait_for_leader(PATIENCE).await.unwrap();
    assert!(cluster.nodes().contains(&leader.node));
    cluster
        .wait_for_participants(&["absent"], Duration::ZERO)
        .await
        .unwrap_err();

    cluster.add_node(4).unwrap();
    assert!(cluster.certificates().unwrap().of_node(4).exists());
}

#[test]
fn a_node_starts_with_its_own_setup_and_the_present_peers() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::launch(folder.path(), stand_in(), |node| node).unwrap();
    cluster.remove_node(2);
    assert_eq!(cluster.id(2), None);
    let setup = cluster.add_node(4).unwrap();
    setup.settings.insert("join".to_owned(), true.into());
    setup.arguments.push("--last".to_owned());
    cluster.start_node(4).unwrap();

    let config = config(&cluster, 4);
    assert!(config.join);
    assert_eq!(config.listen, cluster.address(4));
    let peers: Vec<u64> = config.peers.into_keys().map(|node| node.0).collect();
    assert_eq!(peers, [1, 3, 4]);
    let logged = eventually_blocking("the arguments", || {
        let log = std::fs::read_to_string(cluster.log(4)).unwrap();
        log.ends_with('\n').then_some(log)
    });
    assert_eq!(
        logged,
        format!("--config {}/4.toml --last\n", folder.path().display())
    );
}

#[test]
fn addresses_differ_beyond_one_block_of_ports() {
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(folder.path(), stand_in(), |node| node).unwrap();
    let mut addresses = BTreeSet::from_iter(cluster.coordinators());
    addresses.extend((0..50).map(|_| cluster.reserve_address().unwrap()));
    assert_eq!(addresses.len(), 53);
}
