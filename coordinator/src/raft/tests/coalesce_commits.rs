//! The leader piggybacks the commit index on the next entries, or sends it alone after a short linger.

use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;
use tokio::time::{Instant, advance};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::fixture::{entry, log_id};
use crate::raft::adapter::type_config::{TypeConfig, Vote};
use crate::raft::network::coalesce_commits::CoalesceCommits;

fn committed(index: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(3, 1),
        prev_log_id: Some(log_id(3, 9)),
        entries: Vec::new(),
        leader_commit: Some(log_id(3, index)),
    }
}

fn with_an_entry(index: u64) -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        entries: vec![entry(3, 10, &[])],
        ..committed(index)
    }
}

/// The number of entries and the commit index of a request.
fn summary(request: &AppendEntriesRequest<TypeConfig>) -> (usize, Option<u64>) {
    let committed = request.leader_commit.map(|log_id| log_id.index);
    (request.entries.len(), committed)
}

#[tokio::test(start_paused = true)]
async fn commit_positions_wait_briefly_for_entries() {
    let (sender, requests) = mpsc::unbounded_channel();
    let mut coalesced =
        CoalesceCommits::new(UnboundedReceiverStream::new(requests)).map(|next| summary(&next));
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
