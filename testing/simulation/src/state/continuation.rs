//! Continuations: the work that resumes when a proposal or a read barrier completes.

use std::time::Duration;

use unanimo_core::TransactionId;

use crate::message::CoordinatorRequest;
use crate::node::Sender;

/// Identifies a run: the transaction's id, and a serial number that distinguishes several runs of the same
/// transaction.
pub(crate) type RunId = (TransactionId, u64);

/// A caller that waits for an answer, with its request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) sender: Sender,
    pub(crate) call: u64,
    pub(crate) request: CoordinatorRequest,
}

/// The continuation of a proposal or a read barrier.
#[derive(Clone, Debug)]
pub(crate) enum Continuation {
    /// A read barrier of a new leader.
    Ready { term: u64 },
    /// The read barrier of a request.
    RequestBarrier(Caller),
    /// The proposal of a request.
    Proposal(Caller),
    /// Like `Proposal`, for a proposal that starts a transaction. The transaction counts as in flight while
    /// the proposal is pending.
    StartProposal(Caller),
    /// A run's proposal: its decision, or the acknowledgements that end it.
    Run(RunId),
    /// A proposal that advances cluster time.
    Advance { proposed_at: Duration },
}
