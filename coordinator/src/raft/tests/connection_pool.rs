//! Reuse and replacement of connections.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{once, pending};
use openraft::RaftNetworkV2 as _;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::TcpListenerStream;
use unanimo_harness::Proxy;
use unanimo_proto::ErrorReason;
use unanimo_transport::{Keepalive, TcpConnector};

use super::cluster::node::DEADLINE;
use super::stub_node::{Caller, StubNode, listen};
use crate::raft::adapter::type_config::{TypeConfig, Vote};

/// openraft creates a client for every vote request. Without the pool, each request would restart a slow
/// handshake and time out.
#[tokio::test]
async fn a_connection_is_reused_after_a_vote_request_times_out() {
    let (listener, address) = listen().await;
    let late = Arc::new(Notify::new());
    let accepting = Arc::clone(&late);
    let first = once(async move {
        accepting.notified().await;
        listener.accept().await.map(|(connection, _)| connection)
    });
    let _server = StubNode::default().serve(first.chain(pending()));
    let mut caller = Caller::new(address).await;
    let request = VoteRequest::<TypeConfig>::new(Vote::new(1, 1), None);

    let short = RPCOption::new(Duration::from_millis(100));
    let mut peer = caller.client().await;
    assert!(peer.vote(request.clone(), short).await.is_err());
    drop(peer);

    late.notify_one();
    let mut peer = caller.client().await;
    let reply = peer.vote(request, RPCOption::new(DEADLINE)).await.unwrap();
    assert!(reply.vote_granted, "{reply}");
}

/// Requests a vote, with a new client for each attempt, until a node answers.
async fn retry_vote(caller: &mut Caller, attempt_timeout: Duration) {
    let request = VoteRequest::<TypeConfig>::new(Vote::new(1, 1), None);
    let option = RPCOption::new(attempt_timeout);
    let answered = async {
        while caller
            .client()
            .await
            .vote(request.clone(), option.clone())
            .await
            .is_err()
        {}
    };
    timeout(DEADLINE, answered).await.unwrap();
}

/// Simulates a stale DNS record: only the first connection leads to the wrong node.
#[tokio::test]
async fn a_connection_to_the_wrong_node_is_replaced_after_a_second() {
    let (listener, address) = listen().await;
    let _servers = tokio::spawn(async move {
        let first = listener.accept().await.map(|(connection, _)| connection);
        let wrong = StubNode {
            refuses: Some(ErrorReason::WrongTarget),
            ..StubNode::default()
        };
        (
            wrong.serve(once(async move { first }).chain(pending())),
            StubNode::default().serve(TcpListenerStream::new(listener)),
        )
    });
    let mut caller = Caller::new(address).await;
    let started = Instant::now();
    retry_vote(&mut caller, DEADLINE).await;
    assert!(started.elapsed() >= Duration::from_secs(1));
}

fn heartbeat() -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(1, 1),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

/// If dead connections stayed in use, a leader would lose its followers and no election could succeed, even
/// though a new connection would work.
#[tokio::test]
async fn a_dead_connection_is_replaced_for_heartbeats_and_votes() {
    let (listener, address) = listen().await;
    let _server = StubNode::default().serve(TcpListenerStream::new(listener));
    let firewall = Proxy::start(&address).await;
    // Longer than the test, so that keep-alive does not replace the connection. In a cluster, keep-alive
    // takes longer than an election timeout.
    let keepalive = Keepalive {
        interval: DEADLINE * 2,
        ..Keepalive::default()
    };
    let connector = Arc::new(TcpConnector {
        keepalive,
        ..TcpConnector::default()
    });
    let interval = Duration::from_millis(100);
    let mut caller = Caller::with(firewall.address().to_owned(), connector, interval * 5).await;

    let mut peer = caller.client().await;
    for _ in 0..2 {
        let answered = async {
            let option = RPCOption::new(interval);
            while peer.append_entries(heartbeat(), option.clone()).await.is_err() {}
        };
        timeout(DEADLINE, answered).await.unwrap();
        firewall.silence();
    }
    drop(peer);
    retry_vote(&mut caller, interval).await;
}

/// The address must outlive the connection, because log messages name it.
#[tokio::test]
async fn the_address_of_an_unreachable_follower_outlives_its_connection() {
    let (_listener, address) = listen().await;
    let short = Duration::from_millis(10);
    let mut caller = Caller::with(address.clone(), TcpConnector::shared(), short).await;
    let mut peer = caller.client().await;
    // The third timeout drops the connection.
    for _ in 0..3 {
        let sent = peer.append_entries(heartbeat(), RPCOption::new(DEADLINE));
        assert!(sent.await.is_err());
        assert_eq!(peer.address(), address);
    }
}
