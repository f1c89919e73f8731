//! Network faults on machines without root, injected by proxies that identify the calling process.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use jepsen_style_tests::cluster::{Cluster, Layout, Member};
use jepsen_style_tests::network::{Host, Link, Rule};
use unanimo_harness::{PATIENCE, eventually, retry_until_ok};

fn node(node: u64) -> Host {
    Host::Member(Member::Coordinator(node))
}

/// Both directions between a node and the other two.
fn links_of(isolated: u64) -> Vec<Link> {
    let others = (1..=3).filter(|other| *other != isolated);
    let links = others.flat_map(|other| {
        let (from, to) = (node(isolated), node(other));
        [Link { from, to }, Link { from: to, to: from }]
    });
    links.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_quorum_is_replaced_though_clients_reach_it() {
    let folder = tempfile::tempdir().unwrap();
    let layout = Layout {
        coordinators: 3,
        participants: 1,
        replaced: 0,
    };
    let executable = Path::new(env!("CARGO_BIN_EXE_jepsen-style-tests"));
    let mut cluster = Cluster::start(executable, folder.path(), layout).unwrap();
    let old = cluster.wait_for_leader(PATIENCE).await.unwrap();
    let links = links_of(old);
    let before = cluster.network().counts(&links);
    cluster.network().set(&links, Rule::cut());
    let new = eventually("another leader", async || {
        cluster.leader().await.filter(|leader| *leader != old)
    })
    .await;
    // If another node was already the leader when the links were cut, the `cut` counter may stay 0 until that
    // leader's next heartbeat.
    retry_until_ok("traffic on a cut link", async || {
        let counts = cluster.network().counts(&links) - before;
        assert!(counts.cut <= counts.sent, "{counts}");
        if counts.cut > 0 { Ok(()) } else { Err(counts) }
    })
    .await;
    let reached = cluster.wait_for_status(old, PATIENCE).await;
    assert!(
        reached.is_some(),
        "clients cannot reach c{old} while c{new} is the leader"
    );
    cluster.network().set(&links, Rule::default());
    cluster.wait_until_healthy(PATIENCE).await.unwrap();
}
