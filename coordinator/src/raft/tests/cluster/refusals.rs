//! Messages and data that a node refuses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::network::RPCOption;
use openraft::raft::VoteRequest;
use openraft::{BasicNode, RaftNetworkFactory as _, RaftNetworkV2 as _};
use tokio::time::timeout;
use unanimo_core::table::{ClusterIdentity, Command, Level, Setting};
use unanimo_proto::{ErrorReason, internal as wire, reason_of};
use unanimo_transport::{Connector as _, TcpConnector};

use super::node::{Cluster, DEADLINE, Site};
use crate::raft::adapter::type_config::Vote;
use crate::raft::tests::fixture::{cluster_id, log_id};
use crate::raft::types::ReplicaStatus;
use crate::raft::{NodeId, StartError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_for_another_node_or_cluster_are_refused() {
    let mut cluster = Cluster::form(1, |_| ()).await;
    cluster.leader().await;
    let channel = TcpConnector::default()
        .channel(&cluster.sites[&1].address)
        .unwrap();
    let mut client = wire::raft_client::RaftClient::new(channel);
    let vote = Some(wire::Vote {
        term: 1000,
        node: 7,
        committed: false,
    });
    let request = |cluster: &str, target| wire::VoteRequest {
        cluster: cluster.to_owned(),
        target,
        vote,
        last_log: Some(wire::LogId {
            term: 999,
            index: 1_000_000,
        }),
        leadership_transfer: true,
    };
    let refused = |status: tonic::Status| reason_of(&status).unwrap();
    assert_eq!(
        refused(client.vote(request("other", 1)).await.unwrap_err()),
        ErrorReason::WrongCluster
    );
    assert_eq!(
        refused(client.vote(request("test", 2)).await.unwrap_err()),
        ErrorReason::WrongTarget
    );
    assert_eq!(
        refused(client.pre_vote(request("test", 2)).await.unwrap_err()),
        ErrorReason::WrongTarget
    );
    let malformed = wire::VoteRequest {
        vote: None,
        ..request("test", 1)
    };
    assert_eq!(
        refused(client.vote(malformed).await.unwrap_err()),
        ErrorReason::Malformed
    );
    let append = wire::AppendRequest {
        cluster: "test".to_owned(),
        target: 2,
        vote,
        ..Default::default()
    };
    let mut replies = client
        .append(tokio_stream::iter([append]))
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        refused(replies.message().await.unwrap_err()),
        ErrorReason::WrongTarget
    );
    let header = wire::snapshot_piece::Header {
        cluster: "test".to_owned(),
        target: 2,
        vote,
        meta: None,
    };
    let piece = wire::SnapshotPiece {
        piece: Some(wire::snapshot_piece::Piece::Header(header)),
    };
    let sent = client.install_snapshot(tokio_stream::iter([piece])).await;
    assert_eq!(refused(sent.unwrap_err()), ErrorReason::WrongTarget);
    assert!(cluster.nodes[&1].replica.status().term < 1000);
    cluster.stop_all().await;
}

/// Two clusters that were restored from one backup have the same name, and may have the same node ids and
/// terms.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_of_another_cluster_of_the_same_name_is_refused() {
    let mut other = Cluster::form(1, |_| ()).await;
    other.leader().await;
    let mut site = Site::new(2).await;
    let node = site.start().await;
    let members = [(NodeId(2), site.address.clone())];
    node.replica.form(members.into()).await.unwrap();
    let mut leadership = node.replica.leadership();
    let leads = timeout(DEADLINE, leadership.wait_for(|now| now.this_node_leads)).await;
    assert!(leads.unwrap().is_ok());

    let mut network = other.nodes[&1].replica.shared.network.clone();
    let mut caller = network.new_client(2, &BasicNode::new(&site.address)).await;
    let mut ask = async || {
        let request = VoteRequest::new(Vote::new(1000, 1), Some(log_id(999, 1000)));
        caller.pre_vote(request, RPCOption::new(DEADLINE)).await
    };
    assert!(ask().await.is_ok());
    for (node, identity) in [(&other.nodes[&1], 7), (&node, 8)] {
        let settings = Setting::Level {
            level: Level::HIGHEST,
            identity: ClusterIdentity::from_u128(identity),
            window: DEADLINE,
        };
        node.propose(vec![Command::Configure(settings)]).await.unwrap();
    }
    let refused = ask().await.unwrap_err().to_string();
    assert!(refused.contains("for the cluster with identity"), "{refused}");
    node.stop().await;
    other.stop_all().await;
}

/// A node that may have lost its data must not vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_answers_no_messages_before_it_is_admitted() {
    let mut cluster = Cluster::form(1, |_| ()).await;
    let leader = cluster.leader().await;
    let mut site = Site::new(2).await;
    site.options.answer_when_new = false;
    let (node, address) = (site.start().await, site.address.clone());
    cluster.nodes.insert(2, node);
    cluster.sites.insert(2, site);
    let replica = cluster.nodes[&leader].replica.clone();
    let adding = tokio::spawn(async move { replica.add_node(NodeId(2), address, Level::HIGHEST).await });
    let listed = |status: &ReplicaStatus| status.nodes.len() == 2;
    cluster.nodes[&1].until("lists the new node", listed).await;
    let channel = TcpConnector::default()
        .channel(&cluster.sites[&2].address)
        .unwrap();
    let mut client = wire::raft_client::RaftClient::new(channel);
    let vote = Some(wire::Vote {
        term: 1000,
        node: 1,
        committed: false,
    });
    let request = wire::VoteRequest {
        cluster: "test".to_owned(),
        target: 2,
        vote,
        ..Default::default()
    };
    let refused = client.vote(request).await.unwrap_err();
    assert_eq!(reason_of(&refused), Some(ErrorReason::Recovering));
    assert!(!cluster.nodes[&2].replica.is_formed());
    let marker_written = Arc::new(AtomicBool::new(false));
    let written = Arc::clone(&marker_written);
    cluster.nodes[&2].replica.admit(move || {
        written.store(true, Ordering::Release);
        Ok(())
    });
    timeout(DEADLINE, adding).await.unwrap().unwrap().unwrap();
    assert!(marker_written.load(Ordering::Acquire));
    cluster.assert_same().await;
    cluster.stop(2).await;
    // After a restart, a member of the cluster needs no admission.
    cluster.start(2).await;
    cluster.assert_same().await;
    cluster.stop_all().await;
}

/// The `Formed` marker must be durable before the first vote, because a restart uses it to detect a lost log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_node_without_a_durable_marker_answers_no_messages() {
    let mut site = Site::new(2).await;
    site.options.answer_when_new = false;
    let node = site.start().await;
    let mut failed = node.replica.watch_failure();
    node.replica.admit(|| Err(std::io::Error::other("no space")));
    let channel = TcpConnector::default().channel(&site.address).unwrap();
    let mut client = wire::raft_client::RaftClient::new(channel);
    let request = wire::VoteRequest {
        cluster: "test".to_owned(),
        target: 2,
        vote: Some(wire::Vote {
            term: 1,
            node: 1,
            committed: false,
        }),
        ..Default::default()
    };
    for _ in 0..2 {
        let refused = client.vote(request.clone()).await.unwrap_err();
        assert_eq!(reason_of(&refused), Some(ErrorReason::StorageFailed), "{refused}");
    }
    let reason = failed
        .wait_for(Option::is_some)
        .await
        .unwrap()
        .clone()
        .unwrap()
        .to_string();
    assert!(reason.contains("no space"), "{reason}");
    node.stop().await;
}

/// R10: after a failed write the node must not write the next snapshot.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_snapshot_write_stops_the_replica_but_a_damaged_snapshot_does_not() {
    use wire::snapshot_piece::{Header, Piece};
    let mut site = Site::new(2).await;
    let node = site.start().await;
    let channel = TcpConnector::default().channel(&site.address).unwrap();
    let mut client = wire::raft_client::RaftClient::new(channel);
    let header = Header {
        cluster: "test".to_owned(),
        target: 2,
        vote: Some(wire::Vote {
            term: 1,
            node: 1,
            committed: true,
        }),
        meta: Some(wire::SnapshotMeta {
            last_log: Some(wire::LogId { term: 1, index: 5 }),
            membership: Some(wire::StoredMembership {
                id: None,
                membership: Some(wire::Membership::default()),
            }),
        }),
    };
    let pieces = [Piece::Header(header), Piece::Data(vec![7; 100].into())];
    let pieces = pieces.map(|piece| wire::SnapshotPiece { piece: Some(piece) });
    let mut send = async || {
        let sent = client.install_snapshot(futures::stream::iter(pieces.clone()));
        let error = sent.await.unwrap_err();
        assert!(error.message().contains("snapshot"), "{error}");
        reason_of(&error)
    };
    assert_eq!(send().await, Some(ErrorReason::Malformed));
    assert_eq!(
        *node.replica.watch_failure().borrow(),
        None,
        "a damaged snapshot failed the receiver"
    );
    // The next file cannot be created, because a folder has its name.
    std::fs::create_dir(site.path("snapshots").join("1.tmp")).unwrap();
    assert_eq!(send().await, Some(ErrorReason::StorageFailed));
    let reason = node.replica.watch_failure().borrow().clone().unwrap().to_string();
    assert!(reason.contains("snapshot"), "{reason}");
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_data_folder_of_another_node_is_refused() {
    let mut cluster = Cluster::form(1, |_| ()).await;
    cluster.leader().await;
    cluster.stop(1).await;
    let site = cluster.sites.get_mut(&1).unwrap();
    site.options.node = NodeId(2);
    let refused = site.try_start().await.map(drop);
    assert!(
        matches!(refused, Err(StartError::OtherOwner { found: NodeId(1), .. })),
        "{refused:?}"
    );
    site.options.node = NodeId(1);
    site.options.cluster = unanimo_core::ClusterId::new("other").unwrap();
    let refused = site.try_start().await.map(drop);
    // The snapshot folder is empty, so only the log names the cluster.
    assert!(
        matches!(refused, Err(StartError::OtherOwner { .. })),
        "{refused:?}"
    );
    site.options.cluster = cluster_id();
    cluster.start(1).await;
    cluster.leader().await;
    cluster.stop_all().await;
}
