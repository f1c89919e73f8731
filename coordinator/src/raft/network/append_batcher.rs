//! Batches the AppendEntries requests to one follower that no commit waits for. It only delays and merges requests, as a slow network may.
//!
//! - **Commit indexes.** openraft sends a request without entries after every commit, and each costs leader and follower as much as a
//!   request with entries. Such a request lingers, and its commit index is piggybacked on the next entries.
//! - **Thrifty replication.** If the last commit was fast without this follower, the next one probably is, too. Its entries then linger, so
//!   that several share a message and a forced write. An entry that the other nodes do not commit promptly is sent as a hedged request.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::Fuse;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use openraft::{EntryPayload, LogIdOptionExt as _};
use tokio::time::{Instant, Sleep, sleep_until};

use crate::raft::adapter::type_config::{Entry, LogId, TypeConfig};

type Request = AppendEntriesRequest<TypeConfig>;

/// Linger of commit indexes and committed entries. Reads stay correct, because a follower asks the leader about any decision that it has
/// not applied.
const LINGER: Duration = Duration::from_millis(20);
/// Linger of an uncommitted entry: the extra latency of a commit when a node of the usual quorum stalls.
const HEDGE_DELAY: Duration = Duration::from_millis(2);
/// A batch of this size does not linger, so that a follower catches up at full speed.
const BATCH_BYTES: usize = 16 * 1024;

/// The length of the log prefix that the follower has acknowledged on this stream. Clones share the value.
#[derive(Clone, Default)]
pub(in crate::raft) struct MatchIndex(Arc<AtomicU64>);

impl MatchIndex {
    pub(in crate::raft) fn advance(&self, matched: Option<LogId>) {
        self.0.fetch_max(matched.next_index(), Ordering::Relaxed);
    }

    fn covers(&self, entry: LogId) -> bool {
        self.0.load(Ordering::Relaxed) > entry.index
    }
}

pub(in crate::raft) struct AppendBatcher<S> {
    requests: Fuse<S>,
    /// A request that could not join the last batch, and begins the next one.
    unmerged: Option<Request>,
    batch: Option<Batch>,
    matched: MatchIndex,
    /// The entry whose commit is being timed, and when it arrived.
    sample: Option<(LogId, Instant)>,
    /// Whether the other nodes have committed the last sample without this follower, within [`HEDGE_DELAY`].
    is_spare: bool,
    timer: Pin<Box<Sleep>>,
}

/// Consecutive requests, merged into one.
struct Batch {
    request: Request,
    since: Instant,
    /// When each entry joined the batch.
    arrivals: Vec<Instant>,
}

impl Batch {
    fn new(request: Request) -> Self {
        let since = Instant::now();
        Self {
            arrivals: vec![since; request.entries.len()],
            request,
            since,
        }
    }

    /// Whether one request can have the effect of this batch followed by `next`.
    fn accepts(&self, next: &Request) -> bool {
        let last = self.request.entries.last().map(|entry| entry.log_id);
        next.vote == self.request.vote
            && next.prev_log_id == last.or(self.request.prev_log_id)
            && (last.is_none() || may_linger(&next.entries))
    }

    fn merge(&mut self, next: Request) {
        self.request.leader_commit = next.leader_commit;
        self.request.entries.extend(next.entries);
        self.arrivals.resize(self.request.entries.len(), Instant::now());
    }

    fn deadline(&self) -> Instant {
        let is_committed = |entry: &Entry| Some(entry.log_id) <= self.request.leader_commit;
        let oldest_uncommitted = self
            .arrivals
            .get(self.request.entries.partition_point(is_committed));
        let end = self.since + LINGER;
        oldest_uncommitted.map_or(end, |arrival| end.min(*arrival + HEDGE_DELAY))
    }
}

/// Only commands linger. A membership entry may change the quorum, or be the [marker](crate::raft::log::purged_marker) of purged entries,
/// which has to stay first in its request.
fn may_linger(entries: &[Entry]) -> bool {
    let sizes = entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(commands) => Some(commands.0.len()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    });
    sizes
        .sum::<Option<usize>>()
        .is_some_and(|bytes| bytes < BATCH_BYTES)
}

impl<S: Stream<Item = Request> + Unpin> AppendBatcher<S> {
    pub(in crate::raft) fn new(requests: S, matched: MatchIndex) -> Self {
        Self {
            requests: requests.fuse(),
            unmerged: None,
            batch: None,
            matched,
            sample: None,
            is_spare: false,
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }

    fn sample_commit(&mut self, request: &Request) {
        if let Some((entry, arrival)) = self
            .sample
            .take_if(|(entry, _)| Some(*entry) <= request.leader_commit)
        {
            self.is_spare = !self.matched.covers(entry) && arrival.elapsed() < HEDGE_DELAY;
        }
        if let (None, Some(last)) = (self.sample, request.entries.last())
            && Some(last.log_id) > request.leader_commit
        {
            self.sample = Some((last.log_id, Instant::now()));
        }
    }

    /// Adds a request. True if the batch has to be sent without lingering.
    fn add(&mut self, request: Request) -> bool {
        self.sample_commit(&request);
        let batch = match &mut self.batch {
            Some(batch) if batch.accepts(&request) => {
                batch.merge(request);
                batch
            }
            Some(_) => {
                self.unmerged = Some(request);
                return true;
            }
            None => self.batch.insert(Batch::new(request)),
        };
        let entries = &batch.request.entries;
        !entries.is_empty() && (!self.is_spare || !may_linger(entries))
    }

    /// Ready when the batch has to be sent, or the requests have ended.
    fn poll_due(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.unmerged.take().is_some_and(|request| self.add(request)) {
            return Poll::Ready(());
        }
        while let Poll::Ready(next) = self.requests.poll_next_unpin(context) {
            // The end of the stream flushes the batch, because openraft waits for the reply to its last request.
            if next.is_none_or(|request| self.add(request)) {
                return Poll::Ready(());
            }
        }
        let Some(deadline) = self.batch.as_ref().map(Batch::deadline) else {
            return Poll::Pending;
        };
        if self.timer.deadline() != deadline {
            self.timer.as_mut().reset(deadline);
        }
        self.timer.poll_unpin(context)
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for AppendBatcher<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        self.poll_due(context)
            .map(|()| self.batch.take().map(|batch| batch.request))
    }
}
