//! A node that runs from a copy of a member's data folder stops itself (R11).

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;
use unanimo_coordinator::Config;
use unanimo_core::Decision;
use unanimo_harness::eventually;
use unanimo_proto::v1;

use crate::binary::text;
use crate::cluster::{Joiner, TestCluster, TestParticipant, admin, free_port, new_transaction, refused};
use crate::membership::until_listed;

/// Copies the data folder of a stopped node, and returns that node's configuration with the copy as its
/// folder.
fn copy_of(cluster: &TestCluster, index: usize, folder: &TempDir) -> Config {
    let mut config = cluster.config(index);
    config.data = folder.path().join("copy");
    let copied = Command::new("cp")
        .arg("-r")
        .args([cluster.data(index), config.data.clone()])
        .status();
    assert!(copied.unwrap().success());
    config
}

/// As `copy_of`, at another address.
fn moved_copy_of(cluster: &TestCluster, index: usize, folder: &TempDir) -> Config {
    let mut config = copy_of(cluster, index, folder);
    config.listen = format!("127.0.0.1:{}", free_port());
    config.peers.insert(config.node, config.listen.clone());
    config
}

fn write_config(config: &Config, folder: &TempDir) -> PathBuf {
    let Config {
        cluster,
        listen,
        data,
        raft,
        ..
    } = config;
    let mut text = format!(
        "cluster = \"{cluster}\"\nnode = {}\nlisten = \"{listen}\"\ndata = \"{}\"\n",
        config.node.0,
        data.display()
    );
    for (node, address) in &config.peers {
        text += &format!("[[peers]]\nnode = {}\naddress = \"{address}\"\n", node.0);
    }
    text += &format!(
        "[raft]\nlog_segment_mib = {}\nelection_min_ms = {}\nelection_max_ms = {}\n",
        raft.log_segment_mib, raft.election_min_ms, raft.election_max_ms
    );
    let file = folder.path().join("node.toml");
    std::fs::write(&file, text).unwrap();
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_on_the_stale_folder_of_a_moved_member_exits() {
    let mut cluster = TestCluster::start(3).await;
    let index = (cluster.leader().await + 1) % 3;
    cluster.stop_node(index).await;
    let folder = TempDir::new().unwrap();
    let stale_config = write_config(&copy_of(&cluster, index, &folder), &folder);
    cluster.move_nodes(|ports| ports[index] = free_port());
    cluster.start_node(index);
    until_listed(&cluster).await;
    // The address may briefly stay in use.
    let (error, code) = eventually("the copy exits", async || {
        let mut serve = Command::new("timeout");
        serve.args(["60", env!("CARGO_BIN_EXE_unanimo"), "serve", "--config"]);
        let ended = serve.arg(&stale_config).output().unwrap();
        let (error, code) = (text(&ended.stderr), ended.status.code());
        error.contains("runs twice").then_some((error, code))
    })
    .await;
    assert!(error.contains(&cluster.address(index)), "{error}");
    // With any other exit code systemd would restart the copy, which could take the member's place once the
    // member is down.
    assert_eq!(code, Some(78), "{error}");
    let unit = include_str!("../../../deploy/systemd/unanimo.service");
    assert!(unit.contains("\nRestartPreventExitStatus=78\n"), "{unit}");
    until_listed(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_process_at_the_old_address_does_not_make_a_moved_member_a_copy() {
    let mut cluster = TestCluster::start(3).await;
    let index = (cluster.leader().await + 1) % 3;
    cluster.stop_node(index).await;
    let (folder, mut config) = (TempDir::new().unwrap(), cluster.config(index));
    let node = config.node;
    config.data = folder.path().join("empty");
    // The process would exit if it reached a member.
    for (_, address) in config.peers.iter_mut().filter(|(peer, _)| **peer != node) {
        *address = format!("127.0.0.1:{}", free_port());
    }
    let empty = Joiner::start(config);
    empty.status().await;
    cluster.move_nodes(|ports| ports[index] = free_port());
    cluster.start_node(index);
    let request = v1::AddNodeRequest {
        cluster: "test".to_owned(),
        node: node.0,
        address: cluster.address(index),
    };
    eventually("the leader finds the empty process", async || {
        let mut leader = cluster.admin(cluster.leader().await).await;
        let refused = leader.add_node(request.clone()).await.unwrap_err();
        assert!(!refused.message().contains("copy"), "{refused}");
        refused.message().contains("Stop that process").then_some(())
    })
    .await;
    empty.stop().await;
    until_listed(&cluster).await;
}

/// A leader without a majority may hold log entries that the other nodes have since truncated. So a node that
/// lacks such an entry does not necessarily run from an old copy.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_a_majority_reports_no_stale_copy() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let leader = cluster.leader().await;
    let (index, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.stop_node(index).await;
    let folder = TempDir::new().unwrap();
    let config = moved_copy_of(&cluster, index, &folder);
    cluster.start_node(index);
    let participant = TestParticipant::start(&cluster, "a").await;
    let branches = [(&participant, "debit")];
    let reply = cluster.submit_at(leader, new_transaction(), &branches).await;
    assert_eq!(reply.unwrap(), Decision::Commit);
    eventually("the member has caught up", async || {
        let (leader, member) = (
            cluster.poll_status(leader).await?,
            cluster.poll_status(index).await?,
        );
        (member.last_log_index >= leader.last_log_index).then_some(())
    })
    .await;
    cluster.stop_node(index).await;
    cluster.stop_node(other).await;
    let moved = Joiner::start(config);
    moved.status().await;
    let request = v1::AddNodeRequest {
        cluster: "test".to_owned(),
        node: index as u64 + 1,
        address: moved.address.clone(),
    };
    let refused = admin(&cluster.address(leader)).await.add_node(request).await;
    let refused = refused.unwrap_err();
    assert!(!refused.message().contains("old copy"), "{refused}");
    moved.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_member_exits_without_replacing_it() {
    let mut cluster = TestCluster::start(3).await;
    let index = (cluster.leader().await + 1) % 3;
    cluster.stop_node(index).await;
    let folder = TempDir::new().unwrap();
    let config = moved_copy_of(&cluster, index, &folder);
    cluster.start_node(index);
    let (node, listed) = (config.node.0, cluster.address(index));
    let is_listed = |status: &v1::GetStatusReply| {
        let is_original = |known: &v1::NodeStatus| known.node == node && known.address == listed;
        status.nodes.iter().any(is_original)
    };
    // The copy asks the leader to list the copy's address.
    let error = refused(config.clone()).await;
    assert!(error.contains("runs twice"), "{error}");
    let status = cluster.status(cluster.leader().await).await;
    assert!(is_listed(&status), "{status:?}");

    // The member acknowledges log entries that the copy lacks, and stops.
    let participant = TestParticipant::start(&cluster, "a").await;
    let branches = [(&participant, "debit")];
    let leader = cluster.leader().await;
    let reply = cluster.submit_at(leader, new_transaction(), &branches).await;
    assert_eq!(reply.unwrap(), Decision::Commit);
    let term = eventually("the member has caught up", async || {
        let (leader, member) = (
            cluster.poll_status(leader).await?,
            cluster.poll_status(index).await?,
        );
        (member.last_log_index >= leader.last_log_index).then_some(leader.epoch)
    })
    .await;
    cluster.stop_node(index).await;
    let copy = Joiner::start(config);
    // A later leader has no record of the member's log, so it cannot recognise the copy.
    let same_leader = eventually("the old copy exits", async || {
        let status = cluster.poll_status(leader).await?;
        let same_leader = status.epoch == term;
        assert!(!same_leader || is_listed(&status), "{status:?}");
        (copy.task.is_finished() || !same_leader).then_some(same_leader)
    })
    .await;
    if same_leader {
        let error = copy.task.await.unwrap().unwrap_err().to_string();
        assert!(error.contains("old copy"), "{error}");
    }
}
