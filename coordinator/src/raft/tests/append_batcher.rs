//! The leader batches commit indexes, and never delays entries.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;
use tokio::time::{Instant, advance};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::fixture::{entry, log_id};
use crate::raft::adapter::type_config::{TypeConfig, Vote};
use crate::raft::network::append_batcher::AppendBatcher;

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
    let mut coalesced = AppendBatcher::new(UnboundedReceiverStream::new(requests)).map(|next| summary(&next));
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

#[tokio::test(start_paused = true)]
async fn entries_after_a_gap_or_under_another_vote_follow_the_commit_index_at_once() {
    let after_a_gap = AppendRequest {
        prev_log_id: Some(log_id(3, 8)),
        ..with_an_entry(6)
    };
    let other_vote = AppendRequest {
        vote: Vote::new_committed(4, 1),
        ..with_an_entry(6)
    };
    for request in [after_a_gap, other_vote] {
        let (sender, requests) = mpsc::unbounded_channel();
        let mut batcher = AppendBatcher::new(UnboundedReceiverStream::new(requests));
        sender.send(committed(5)).unwrap();
        sender.send(request).unwrap();
        let sent = std::iter::from_fn(|| batcher.next().now_or_never().flatten());
        let sent: Vec<_> = sent.map(|request| summary(&request)).collect();
        assert_eq!(sent, [(0, Some(5)), (1, Some(6))]);
    }
}
