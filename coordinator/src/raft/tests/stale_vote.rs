//! Requests under a vote that the node no longer holds must not be sent.

use futures::StreamExt as _;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::storage::RaftLogStorage as _;
use openraft::{RaftNetworkV2 as _, RaftSnapshotBuilder as _};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::UnboundedReceiverStream;
use unanimo_journal::SimulatedDisk;
use unanimo_table::MemoryTable;

use super::cluster::node::DEADLINE;
use super::fixture::{apply, decide, entry, log_id, membership, snapshots, state_machine};
use super::stub_node::{StubNode, caller_of};
use crate::raft::adapter::type_config::{TypeConfig, Vote};

#[tokio::test]
async fn a_deposed_leader_sends_nothing_under_its_old_vote() {
    let other = StubNode::default();
    let (mut caller, mut peer, _server) = caller_of(other.clone()).await;
    let option = RPCOption::new(DEADLINE);
    let append = |index, committed| AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(1, 1),
        prev_log_id: Some(log_id(1, index - 1)),
        entries: vec![entry(1, index, &[])],
        leader_commit: Some(committed),
    };
    let vote = VoteRequest::<TypeConfig>::new(Vote::new(1, 1), None);
    let mut machine = state_machine(&MemoryTable::new(), &snapshots(&SimulatedDisk::new()));
    let entries = [membership(1, 0, 1..3), entry(1, 1, &[decide(1, 1, 1)])];
    apply(&mut machine, entries).await.unwrap();
    let mut snapshot = async || machine.build_snapshot().await.unwrap();

    // While the node leads, it sends each request.
    peer.vote(vote.clone(), option.clone()).await.unwrap();
    let sent = peer.full_snapshot(
        Vote::new_committed(1, 1),
        snapshot().await,
        std::future::pending(),
        option.clone(),
    );
    sent.await.unwrap();
    let (requests, stream) = mpsc::unbounded_channel();
    requests.send(append(5, log_id(1, 4))).unwrap();
    let stream = UnboundedReceiverStream::new(stream);
    let mut answers = peer.stream_append(stream, option.clone()).await.unwrap();
    assert_eq!(answers.next().await.unwrap().unwrap(), Ok(Some(log_id(1, 5))));
    let sent_before = [("vote", 1), ("snapshot", 1), ("append", 1)];
    assert_eq!(*other.received.lock(), sent_before);

    // Another node leads and has advanced the commit index.
    caller.log.save_vote(&Vote::new_committed(2, 2)).await.unwrap();
    requests.send(append(6, log_id(2, 9))).unwrap();
    let ended = timeout(DEADLINE, answers.next()).await.unwrap();
    assert!(matches!(ended, Some(Err(_))), "{ended:?}");
    drop(answers);
    assert!(peer.vote(vote.clone(), option.clone()).await.is_err());
    let sent = peer.full_snapshot(
        Vote::new_committed(1, 1),
        snapshot().await,
        std::future::pending(),
        option.clone(),
    );
    assert!(sent.await.is_err());
    assert_eq!(*other.received.lock(), sent_before);

    // A pre-vote is exempt from the check, because it names a future term.
    peer.pre_vote(VoteRequest::new(Vote::new(3, 1), None), option)
        .await
        .unwrap();
    assert_eq!(other.received.lock().last(), Some(&("pre-vote", 3)));
}
