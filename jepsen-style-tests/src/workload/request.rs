//! Requests of a workload, with their timing, their node, and the point at which a client crashes.

use std::time::Duration;

use crate::history::Call;

/// The next request of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// A single call.
    One(ClientRequest),
    /// Concurrent calls, each recorded under a logical process of its own.
    Together(Vec<ClientRequest>),
}

/// A call with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRequest {
    /// The client's request to the cluster.
    pub call: Call,
    /// Delay before the call.
    pub after: Duration,
    /// The coordinator node for the first attempt of a one-shot transaction. Others are used only if it does
    /// not answer, has no leader, or is overloaded.
    pub through: Option<u64>,
    /// The point at which the client crashes, if it does.
    pub crash: Option<ClientCrash>,
}

/// A point at which a client simulates a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCrash {
    /// After `Begin` of an interactive transaction, before any participant has joined.
    AfterBegin,
    /// After all calls of an interactive transaction, without a Commit.
    AfterCalls,
    /// This long after the Commit request, or after the request of a one-shot transaction, without waiting
    /// for the outcome.
    Unanswered(Duration),
}

impl ClientRequest {
    /// Delays the call.
    pub fn after(mut self, after: Duration) -> Self {
        self.after = after;
        self
    }

    /// Sends the call to this node first.
    pub fn through(mut self, node: u64) -> Self {
        self.through = Some(node);
        self
    }

    /// Makes the client crash at this point.
    pub fn crash(mut self, crash: ClientCrash) -> Self {
        self.crash = Some(crash);
        self
    }
}

impl From<Call> for ClientRequest {
    fn from(call: Call) -> Self {
        Self {
            call,
            after: Duration::ZERO,
            through: None,
            crash: None,
        }
    }
}

impl From<Call> for Request {
    fn from(call: Call) -> Self {
        Self::One(call.into())
    }
}
