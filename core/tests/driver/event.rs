//! What happens in a cluster. Transcripts print the events, and the invariants and the coverage read them.

use std::fmt;

use unanimo_core::participant::Admission;
use unanimo_core::registration::{RegistrationReply, RegistrationVerdict};
use unanimo_core::table::{CommandResult, DecisionTable};
use unanimo_core::{
    BranchPhase, Contradiction, Decision, IdempotencyKey, IgnoreReason, Operation, Record, RequestHash,
    TransactionId, TransactionPhase, Violation,
};

use super::Proposal;
use super::message::Envelope;
use super::names::{Member, NodeRun};
use super::resource::{Work, WorkResult};

pub(crate) enum Event<'a> {
    /// A line for the transcript, which nothing else reads.
    Remark(fmt::Arguments<'a>),
    Sent(&'a Envelope),
    /// The receiver has yet to handle the message.
    Delivered(&'a Envelope),
    /// The receiver is away, for this reason.
    Undeliverable(&'a Envelope, &'static str),
    Transaction(NodeRun, TransactionId, TransactionEvent<'a>),
    Branch(Member, TransactionId, BranchEvent<'a>),
    Proposed(&'a Proposal),
    ProposalLost(&'a Proposal),
    Applied {
        proposal: &'a Proposal,
        result: &'a CommandResult,
        before: &'a DecisionTable,
    },
    /// The cluster still shows what the node had in memory.
    NodeCrashed(NodeRun),
    /// The cluster still shows what the participant had in memory.
    ParticipantCrashed {
        at: Member,
        /// Records that reached the disk without a sync.
        kept: &'a [Record],
        lost: &'a [Record],
    },
    OldCopyRestored(Member),
    RecoveryFailed(Member, &'a Contradiction),
    RegistrationAnswered(Member, RegistrationReply, RegistrationVerdict),
}

/// What happens to a transaction at a node.
pub(crate) enum TransactionEvent<'a> {
    Submitted(RequestHash),
    /// The request waits, because the node runs another request of that id.
    Postponed(RequestHash),
    /// The leader adopts the transaction (R6).
    Adopted(RequestHash),
    /// The transaction starts, or changes its phase.
    Moved {
        request_hash: RequestHash,
        from: Option<&'a TransactionPhase>,
        to: &'a TransactionPhase,
    },
    DeadlineFired,
    AbortRequested,
    /// The initiator gets the outcome of its request.
    Answered(RequestHash, &'a Decision),
    /// The initiator hears that the id belongs to another request.
    Mismatch(RequestHash),
    /// The initiator hears that this transaction has the key for another request.
    KeyMismatch(&'a IdempotencyKey, TransactionId),
    /// The initiator hears that the id is closed.
    Expired,
    Ignored(IgnoreReason),
    Alarm(&'a Violation),
}

/// What happens to a transaction at a participant.
pub(crate) enum BranchEvent<'a> {
    Moved {
        from: &'a BranchPhase,
        to: &'a BranchPhase,
    },
    /// The application sends an operation.
    JoinRequested(&'a Operation),
    /// The participant refuses to begin the branch, because of its id (R7).
    NotAdmitted(Admission),
    /// The resource manager lacks the promise whose Yes the branch was about to repeat.
    PromiseMissing,
    WorkStarted(&'a Work),
    /// The commit is visible, but not durable.
    CommitVisible,
    WorkFinished(&'a Work, &'a WorkResult),
    /// Recovery takes the holds of a branch in doubt again.
    HoldsRestored,
    Ignored(IgnoreReason),
    Alarm(&'a Violation),
}
