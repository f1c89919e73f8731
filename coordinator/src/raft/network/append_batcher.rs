//! Batches the commit indexes that the leader sends to one follower. It only delays and merges requests, as a
//! slow network may.
//!
//! openraft sends a request without entries after every commit, and each costs leader and follower as much as
//! a request with entries. Such a request lingers, and its commit index is piggybacked on the next entries.
//! Entries are never delayed.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::Fuse;
use futures::{FutureExt as _, Stream, StreamExt as _};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::raft::adapter::type_config::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// Linger of commit indexes. Reads stay correct, because a follower asks the leader about any decision that
/// it has not applied.
const LINGER: Duration = Duration::from_millis(20);

pub(in crate::raft) struct AppendBatcher<S> {
    requests: Fuse<S>,
    /// A request without entries, which lingers until `timer` fires.
    lingering: Option<Request>,
    /// A request that cannot replace the one that lingered, and follows it.
    next: Option<Request>,
    timer: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Request> + Unpin> AppendBatcher<S> {
    pub(in crate::raft) fn new(requests: S) -> Self {
        Self {
            requests: requests.fuse(),
            lingering: None,
            next: None,
            timer: Box::pin(sleep_until(Instant::now())),
        }
    }

    /// Takes in a request, and returns the request to send at once, if there is one.
    fn add(&mut self, request: Request) -> Option<Request> {
        match self.lingering.take() {
            Some(earlier) if (&earlier.vote, earlier.prev_log_id) != (&request.vote, request.prev_log_id) => {
                self.next = Some(request);
                return Some(earlier);
            }
            _ if !request.entries.is_empty() => return Some(request),
            // The timer keeps running, so that a series of commit indexes is not delayed for ever.
            Some(_) => {}
            None => self.timer.as_mut().reset(Instant::now() + LINGER),
        }
        self.lingering = Some(request);
        None
    }

    fn poll_request(&mut self, context: &mut Context<'_>) -> Poll<Option<Request>> {
        match self.next.take() {
            Some(request) => Poll::Ready(Some(request)),
            None => self.requests.poll_next_unpin(context),
        }
    }
}

impl<S: Stream<Item = Request> + Unpin> Stream for AppendBatcher<S> {
    type Item = Request;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Request>> {
        while let Poll::Ready(next) = self.poll_request(context) {
            // The end of the stream ends the linger, because openraft waits for the reply to its last
            // request.
            let Some(request) = next else {
                return Poll::Ready(self.lingering.take());
            };
            if let Some(due) = self.add(request) {
                return Poll::Ready(Some(due));
            }
        }
        if self.lingering.is_none() {
            return Poll::Pending;
        }
        self.timer.poll_unpin(context).map(|()| self.lingering.take())
    }
}
