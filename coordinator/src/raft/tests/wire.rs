//! Messages between nodes: their conversion and their size limit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::raft::AppendEntriesRequest;
use openraft::storage::RaftLogStorage as _;
use openraft::{BasicNode, EntryPayload, RaftLogReader as _};
use unanimo_core::table::Command;
use unanimo_journal::{DiskExecutor, Options, RunningWriter, SimulatedDisk};
use unanimo_proto::internal as wire;
use unanimo_transport::MAX_MESSAGE_BYTES;

use super::fixture::{decide, entry, flush_callback, identity, log_id, membership};
use crate::raft::adapter::convert::{
    append, entry_from_wire, entry_to_wire, membership_from_wire, required_vote,
};
use crate::raft::adapter::type_config::{Entry, Membership, TypeConfig, Vote};
use crate::raft::log::store::LogStore;

#[test]
fn every_kind_of_entry_round_trips() {
    let voters = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4])];
    // Joint consensus, with a learner.
    let nodes: BTreeMap<u64, BasicNode> = (1..=5)
        .map(|id| (id, BasicNode::new(format!("host{id}:1"))))
        .collect();
    let joint = Membership::new(voters, nodes).unwrap();
    let entries = [
        Entry {
            log_id: log_id(3, 7),
            payload: EntryPayload::Blank,
        },
        Entry {
            log_id: log_id(3, 8),
            payload: EntryPayload::Membership(joint),
        },
        entry(3, 9, &[decide(1, 3, 4)]),
        membership(4, 10, [1]),
    ];
    for entry in entries {
        assert_eq!(entry_from_wire(entry_to_wire(&entry)).unwrap(), entry);
    }
}

#[test]
fn malformed_messages_are_refused() {
    let request = |entries| AppendEntriesRequest::<TypeConfig> {
        vote: Vote::new_committed(3, 1),
        prev_log_id: Some(log_id(2, 6)),
        entries,
        leader_commit: Some(log_id(2, 5)),
    };
    let good = append::to_wire(request(vec![entry(3, 7, &[]), entry(3, 8, &[])]), "test", 2);
    assert_eq!(append::from_wire(good.clone()).unwrap().entries.len(), 2);
    let hole = append::to_wire(request(vec![entry(3, 7, &[]), entry(3, 9, &[])]), "test", 2);
    assert!(
        append::from_wire(hole).is_err(),
        "a gap between entries was accepted"
    );
    let early = append::to_wire(request(vec![entry(3, 6, &[])]), "test", 2);
    assert!(
        append::from_wire(early).is_err(),
        "entries that overlap the previous log id were accepted"
    );
    assert!(
        append::from_wire(wire::AppendRequest {
            vote: None,
            ..good.clone()
        })
        .is_err()
    );
    let unnamed = wire::AppendRequest {
        entries: vec![wire::Entry {
            id: None,
            payload: None,
        }],
        ..good
    };
    assert!(append::from_wire(unnamed).is_err());
    let unlisted = wire::Membership {
        configs: vec![wire::membership::NodeSet { nodes: vec![1, 2] }],
        nodes: vec![wire::Node {
            id: 1,
            address: "a:1".to_owned(),
        }],
    };
    assert!(
        membership_from_wire(unlisted).is_err(),
        "a voter without an address was accepted"
    );
    assert!(append::answer_from_wire(wire::AppendReply { result: None }).is_err());
}

#[test]
fn terms_near_the_maximum_are_refused() {
    let vote = |term| wire::Vote {
        term,
        node: 1,
        committed: true,
    };
    assert_eq!(required_vote(Some(vote(7))), Ok(Vote::new_committed(7, 1)));
    assert!(required_vote(Some(vote(u64::MAX))).is_err());
    let higher = wire::append_reply::Result::HigherVote(vote(u64::MAX - 1));
    assert!(append::answer_from_wire(wire::AppendReply { result: Some(higher) }).is_err());
}

#[tokio::test]
async fn entries_are_limited_to_the_size_of_a_message() {
    let options = Options {
        segment_bytes: 16 * 1024 * 1024,
        ..Options::new("raft log")
    };
    let (mut log, writer) = LogStore::open(
        Arc::new(SimulatedDisk::new()),
        options,
        identity(),
        1024 * 1024,
        None,
    )
    .unwrap();
    let writer = RunningWriter::start(writer, DiskExecutor::Tasks).unwrap();
    let commands: Vec<Command> = (0..500).map(|number| decide(number, 4, 1)).collect();
    let (callback, durable) = flush_callback();
    log.append((0..100).map(|index| entry(1, index, &commands)), callback)
        .await
        .unwrap();
    durable.await.unwrap();
    let mut next = 0;
    while next < 100 {
        let entries = log.limited_get_log_entries(next, 100).await.unwrap();
        assert_eq!(entries.first().map(|entry| entry.log_id.index), Some(next));
        let bytes: usize = entries
            .iter()
            .map(|entry| prost::Message::encoded_len(&entry_to_wire(entry)))
            .sum();
        assert!(
            bytes < MAX_MESSAGE_BYTES - 64 * 1024,
            "{bytes} bytes in one message"
        );
        assert!(entries.len() > 1 || next == 99, "entries were not batched");
        next += entries.len() as u64;
    }
    log.journal().close();
    writer.ended().await;
}
