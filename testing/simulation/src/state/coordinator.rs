//! The state of a coordinator node, including the work that resumes when a proposal or a read barrier
//! completes.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::attempt::Attempt;
use unanimo_core::coordinator::{ClusterClock, ReplicationLag};
use unanimo_core::{RequestHash, Transaction, TransactionEffect, TransactionId, TransactionPhase};

use super::replica::Replica;
use crate::message::{CoordinatorReply, CoordinatorRequest};
use crate::node::Sender;
use crate::schedule::Time;

#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(crate) replica: Replica,
    pub(crate) driver: Driver,
}

impl Coordinator {
    pub(crate) fn new(window: Duration) -> Self {
        Self {
            replica: Replica::new(window),
            driver: Driver::default(),
        }
    }

    /// The number of transactions in the voting or deciding phase, plus the keys that are being bound for new
    /// transactions (R14).
    pub(crate) fn in_flight(&self) -> u64 {
        self.driver.voting() + self.replica.count_pending_bindings()
    }
}

/// The volatile state of a node, apart from its replica.
#[derive(Debug, Default)]
pub(crate) struct Driver {
    /// The term in which the node leads and has applied all earlier decisions. None otherwise.
    pub(crate) ready: Option<u64>,
    /// Whether the check for readiness is running.
    pub(crate) is_checking_readiness: bool,
    pub(crate) runs: BTreeMap<TransactionId, Run>,
    pub(crate) run_count: u64,
    pub(crate) time: ClusterClock,
    pub(crate) lag: ReplicationLag,
}

impl Driver {
    /// The number of runs in the voting or deciding phase.
    fn voting(&self) -> u64 {
        self.runs.values().filter(|run| run.answer.is_none()).count() as u64
    }

    /// The number of runs that only deliver a recorded decision.
    pub(crate) fn completing(&self) -> u64 {
        self.runs.len() as u64 - self.voting()
    }

    pub(crate) fn run(&mut self, (transaction, number): RunId) -> Option<&mut Run> {
        self.runs.get_mut(&transaction).filter(|run| run.number == number)
    }
}

/// An active transaction.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) number: u64,
    pub(crate) transaction: Transaction,
    pub(crate) deadline: Time,
    /// The answer to the transaction's own request. The run counts as in flight until it has this answer.
    pub(crate) answer: Option<CoordinatorReply>,
    /// The waiting callers with their requests.
    pub(crate) waiting: Vec<(Caller, RequestHash)>,
    pub(crate) calls: BTreeMap<u8, Call>,
    /// Whether the run has proposed its members' acknowledgements. The run ends as soon as they are in the
    /// table.
    pub(crate) is_recording: bool,
}

impl Run {
    pub(crate) fn is_preparing(&self) -> bool {
        matches!(self.transaction.phase(), TransactionPhase::Preparing { .. })
    }
}

/// A call to a member, retried until it is answered.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    /// The Prepare or Deliver effect that the call executes.
    pub(crate) effect: TransactionEffect,
    pub(crate) attempts: u32,
    /// Time of the next attempt.
    pub(crate) due: Time,
}

/// Identifies a run: the transaction's id, and a serial number that distinguishes several runs of the same
/// transaction.
pub(crate) type RunId = (TransactionId, u64);

/// A caller that waits for an answer, with its request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) sender: Sender,
    pub(crate) call: u64,
    pub(crate) request: CoordinatorRequest,
    /// The kind of the transaction that its key is bound to, once the node knows it.
    pub(crate) bound: Attempt,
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
