//! Coalesces AppendEntries requests that only advance the commit index.
//!
//! openraft sends such a request after every commit, and each costs leader and follower as much as a request with entries. Under load the
//! next entries follow soon. So a request without entries is delayed by up to 20 ms, and its commit index is piggybacked on those entries.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::Fuse;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::raft::adapter::type_config::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// The delay is harmless: it affects only reads at a follower, which asks the leader about any decision that it has not applied.
const MAX_DELAY: Duration = Duration::from_millis(20);

pub(in crate::raft) struct CoalesceCommits<S> {
    requests: Fuse<S>,
    /// The latest request without entries. It replaces earlier ones.
    held: Option<Request>,
    deadline: Pin<Box<Sleep>>,
}

impl<S: Stream> CoalesceCommits<S> {
    pub(in crate::raft) fn new(requests: S) -> Self {
        Self {
            requests: requests.fuse(),
            held: None,
            deadline: Box::pin(sleep_until(Instant::now())),
        }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for CoalesceCommits<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        while let Poll::Ready(next) = self.requests.poll_next_unpin(context) {
            match next {
                Some(request) if request.entries.is_empty() => {
                    if self.held.replace(request).is_none() {
                        self.deadline.as_mut().reset(Instant::now() + MAX_DELAY);
                    }
                }
                Some(request) => {
                    self.held = None;
                    return Poll::Ready(Some(request));
                }
                // Flushes the held request, because openraft waits for the reply to its last request.
                None => return Poll::Ready(self.held.take()),
            }
        }
        if self.held.is_some() && self.deadline.poll_unpin(context).is_ready() {
            return Poll::Ready(self.held.take());
        }
        Poll::Pending
    }
}
