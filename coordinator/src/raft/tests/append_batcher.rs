//! The leader batches commit indexes, and the entries for a follower that the quorum does not need.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;
use tokio::time::{Instant, advance};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::fixture::{entry, log_id};
use crate::raft::adapter::type_config::{Commands, Payload, TypeConfig, Vote};
use crate::raft::log::purged_marker;
use crate::raft::network::append_batcher::{AppendBatcher, MatchIndex};

type AppendRequest = AppendEntriesRequest<TypeConfig>;

fn committed(index: u64) -> AppendRequest {
    AppendEntriesRequest {
        vote: Vote::new_committed(3, 1),
        prev_log_id: Some(log_id(3, 9)),
        entries: Vec::new(),
        leader_commit: Some(log_id(3, index)),
    }
}

fn with_an_entry(index: u64) -> AppendRequest {
    AppendEntriesRequest {
        entries: vec![entry(3, 10, &[])],
        ..committed(index)
    }
}

/// The number of entries and the commit index of a request.
fn summary(request: &AppendRequest) -> (usize, Option<u64>) {
    let committed = request.leader_commit.map(|log_id| log_id.index);
    (request.entries.len(), committed)
}

#[tokio::test(start_paused = true)]
async fn commit_positions_wait_briefly_for_entries() {
    let (sender, requests) = mpsc::unbounded_channel();
    let mut coalesced = AppendBatcher::new(UnboundedReceiverStream::new(requests), MatchIndex::default())
        .map(|next| summary(&next));
    for request in [committed(5), committed(6), with_an_entry(7)] {
        sender.send(request).unwrap();
    }
    let next = coalesced.next().now_or_never().flatten();
    assert_eq!(next, Some((1, Some(7))), "the entries lack the commit index");

    sender.send(committed(8)).unwrap();
    assert!(
        coalesced.next().now_or_never().is_none(),
        "a request without entries was sent without lingering"
    );
    advance(Duration::from_millis(15)).await;
    sender.send(committed(9)).unwrap();
    let begun = Instant::now();
    assert_eq!(
        coalesced.next().await,
        Some((0, Some(9))),
        "the held request lacks the latest commit index"
    );
    let waited = begun.elapsed();
    assert!(waited <= Duration::from_millis(6), "{waited:?}");

    sender.send(committed(10)).unwrap();
    drop(sender);
    let next = coalesced.next().now_or_never().flatten();
    assert_eq!(
        next,
        Some((0, Some(10))),
        "the held request was lost at the end of the stream"
    );
    assert_eq!(coalesced.next().now_or_never(), Some(None));
}

/// The request with this entry, after the commit of the previous one.
fn append(index: u64) -> AppendRequest {
    AppendRequest {
        entries: vec![entry(3, index, &[])],
        ..commit(index - 1)
    }
}

/// The request that commits the last entry.
fn commit(index: u64) -> AppendRequest {
    AppendRequest {
        prev_log_id: Some(log_id(3, index)),
        ..committed(index)
    }
}

/// The stream to one follower.
struct Follower {
    sender: mpsc::UnboundedSender<AppendRequest>,
    batcher: AppendBatcher<UnboundedReceiverStream<AppendRequest>>,
    matched: MatchIndex,
}

impl Follower {
    /// A follower that has received entry 10, and not acknowledged it.
    fn new() -> Self {
        let ((sender, requests), matched) = (mpsc::unbounded_channel(), MatchIndex::default());
        matched.advance(Some(log_id(3, 9)));
        let batcher = AppendBatcher::new(UnboundedReceiverStream::new(requests), matched.clone());
        let mut follower = Self {
            sender,
            batcher,
            matched,
        };
        assert_eq!(follower.send(append(10)), [[10]]);
        follower
    }

    /// The entries of each request that is sent without lingering.
    fn send(&mut self, request: AppendRequest) -> Vec<Vec<u64>> {
        self.sender.send(request).unwrap();
        let sent = std::iter::from_fn(|| self.batcher.next().now_or_never().flatten());
        sent.map(|request| request.entries.iter().map(|entry| entry.log_id.index).collect())
            .collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_spare_follower_gets_committed_entries_in_one_request() {
    let (mut follower, begun) = (Follower::new(), Instant::now());
    for request in [commit(10), append(11), commit(11), append(12), commit(12)] {
        assert!(follower.send(request).is_empty());
        advance(Duration::from_millis(1)).await;
    }
    let batch = follower.batcher.next().await.unwrap();
    assert_eq!(
        (batch.prev_log_id, summary(&batch)),
        (Some(log_id(3, 10)), (2, Some(12)))
    );
    assert_eq!(begun.elapsed(), Duration::from_millis(20));
}

#[tokio::test(start_paused = true)]
async fn entries_do_not_linger_for_a_follower_in_the_quorum() {
    let mut follower = Follower::new();
    follower.matched.advance(Some(log_id(3, 10)));
    assert_eq!(follower.send(append(11)), [[11]]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_commit_is_hedged_and_ends_thrifty_replication() {
    let (mut follower, begun) = (Follower::new(), Instant::now());
    assert!(follower.send(append(11)).is_empty());
    advance(Duration::from_millis(1)).await;
    let pipelined = AppendRequest {
        leader_commit: Some(log_id(3, 10)),
        ..append(12)
    };
    assert!(follower.send(pipelined).is_empty());
    assert_eq!(summary(&follower.batcher.next().await.unwrap()), (2, Some(10)));
    assert_eq!(begun.elapsed(), Duration::from_millis(2));
    assert_eq!(follower.send(append(13)), [[13]]);
}

#[tokio::test(start_paused = true)]
async fn large_entries_and_markers_neither_linger_nor_join_a_batch() {
    let large = Payload::Normal(Commands(vec![0; 16 * 1024].into()));
    for payload in [large, purged_marker::marker(12, &log_id(3, 12)).payload] {
        let (mut follower, mut request) = (Follower::new(), append(12));
        request.entries[0].payload = payload;
        assert!(follower.send(append(11)).is_empty());
        assert_eq!(follower.send(request), [[11], [12]]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_or_another_vote_begins_a_new_batch() {
    let other_vote = AppendRequest {
        vote: Vote::new_committed(4, 1),
        ..append(12)
    };
    for request in [append(13), other_vote] {
        let (mut follower, expected) = (Follower::new(), (request.vote, request.prev_log_id));
        assert!(follower.send(append(11)).is_empty());
        assert_eq!(follower.send(request), [[11]]);
        let next = follower.batcher.next().await.unwrap();
        assert_eq!((next.vote, next.prev_log_id), expected);
    }
}
