//! Inputs and effects of a branch's state machine.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::mutants::{self, Mutant};
use crate::table::{ClusterIdentity, Witness};
use crate::{
    ClusterId, Decision, IgnoreReason, Members, Operation, OperationId, Output, Prepared, Reason, Receipt,
    Record, RequestHash, Timestamp, Violation, Vote,
};

/// An operation that the application sends to a branch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct JoinRequest {
    /// The cluster that the transaction belongs to.
    pub cluster: ClusterId,
    /// The payload for the resource manager.
    pub operation: Operation,
    /// None if the call has no number.
    pub id: Option<OperationId>,
    /// The time, by this participant's clock, at which the branch releases its work unless it is prepared.
    pub deadline: Timestamp,
}

/// The answer to an operation of the application.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum JoinAnswer {
    /// The resource manager has executed the operation. The work waits for the transaction's commit.
    Joined,
    /// The operation was refused. Unless the commit has begun, this participant will vote No.
    Refused {
        /// Why the operation was refused.
        reason: Reason,
    },
    /// Another operation of the transaction is running here. Nothing was changed.
    Busy,
    /// The operation is not the next one of its call: another copy of the call has joined, or the call's
    /// earlier operations are lost. Nothing was changed.
    Repeated,
}

/// A `Prepare` for a branch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PrepareRequest {
    /// The coordinator's cluster.
    pub cluster: ClusterId,
    /// Every member of the transaction (R6).
    pub members: Members,
    /// Hash of the request (R12).
    pub request_hash: RequestHash,
    /// The operation; absent if the branch should have received it earlier.
    pub operation: Option<Operation>,
    /// The numbered calls that the branch must hold. Only the initiator's own `Commit` provides it.
    pub receipt: Option<Box<Receipt>>,
    /// When the voting phase ends, by this participant's clock.
    pub deadline: Timestamp,
}

impl PrepareRequest {
    /// Converts this request into the content of its Prepared record.
    pub fn into_promise(self, redo: Bytes, result: Option<Output>, now: Timestamp) -> Prepared {
        Prepared {
            cluster: self.cluster,
            members: if mutants::is_on(Mutant::M3) {
                Members::new()
            } else {
                self.members
            },
            request_hash: self.request_hash,
            redo,
            result,
            deadline: self.deadline,
            prepared_at: now,
        }
    }
}

/// A promise in a journal that several processes of the participant share.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SharedPromise {
    /// The content of the record.
    pub prepared: Prepared,
    /// The position of the record.
    pub witness: Witness,
    /// The cluster to which the promise was made.
    pub identity: Option<ClusterIdentity>,
}

/// The answer of the resource manager to an operation, or to the request for its vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Resolution {
    /// The resource manager has taken its locks, and can commit with this redo data, even after a restart.
    Yes {
        /// Opaque; passed back with commit, abort and restore.
        redo: Bytes,
        /// The result for the initiator. That of a joined operation is dropped, because its caller gets a
        /// reply.
        result: Option<Output>,
    },
    /// The operation only read, and its locks are released.
    ReadOnly,
    /// Refused, without locks.
    No {
        /// Why the vote is No.
        reason: Reason,
    },
    /// The resource manager votes No after it has taken locks, which have to be released.
    NoWithLocks {
        /// Why the vote is No.
        reason: Reason,
        /// The redo data of the locks.
        redo: Bytes,
    },
    /// The promise is durable in a journal that several processes of the participant share. Another process
    /// may have sent the Yes, so only the decision releases the promise (R3).
    Promised(Box<SharedPromise>),
    /// Another process of the participant has committed the transaction.
    Committed {
        /// Hash of the committed request.
        request_hash: RequestHash,
    },
}

/// An input of the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BranchInput {
    /// The application sends an operation of an interactive transaction.
    Join(JoinRequest),
    /// The deadline of joined work has passed.
    DeadlinePassed,
    /// Joined work can never be promised, because the shared journal has a promise or commit of the
    /// transaction, or has closed it.
    Superseded,
    /// A coordinator requests the vote.
    Prepare(PrepareRequest),
    /// The resource manager has finished the operation, or has voted.
    Resolved(Resolution),
    /// The record of the last [`BranchEffect::Record`] is durable.
    Recorded,
    /// A coordinator delivers the decision Commit for this request.
    Commit {
        /// Hash of the committed request.
        request_hash: RequestHash,
    },
    /// A coordinator delivers the decision Abort.
    Abort,
    /// The cluster has answered an inquiry of this branch.
    Answered {
        /// Hash of the request in the inquiry.
        request_hash: RequestHash,
        /// The cluster's decision on the transaction.
        decision: Decision,
    },
    /// The resource manager has applied the decision durably.
    Applied,
    /// The inquiry timer of a branch in doubt has fired.
    TimerFired,
}

impl BranchInput {
    /// Whether the input starts work on an unknown branch. Only such an input counts against the limit of
    /// branches in flight (R14).
    pub fn begins(&self) -> bool {
        matches!(self, Self::Prepare(_) | Self::Join(_))
    }
}

/// The effects of one input, in order. Almost every input has a single effect, which is stored inline without
/// an allocation.
pub type BranchEffects = SmallVec<BranchEffect, 1>;

/// An effect for the driver, to be executed in order.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum BranchEffect {
    /// Pass the operation to the resource manager and, if that takes locks, request its vote; continue with
    /// [`BranchInput::Resolved`].
    Prepare(Operation),
    /// Pass the resource manager an operation of an interactive branch with no locks yet; continue with
    /// [`BranchInput::Resolved`]. The vote is requested later.
    Join(Operation),
    /// As `Join`, for a further operation of a transaction that has locks.
    Extend {
        /// The redo data of the current locks.
        redo: Bytes,
        /// The payload to add to the held work.
        operation: Operation,
    },
    /// Request the resource manager's vote on joined work; continue with [`BranchInput::Resolved`].
    RequestVote {
        /// The redo data of the current locks.
        redo: Bytes,
    },
    /// Answer the earlier `Join` call, whose operation the resource manager was running.
    AnswerPendingJoin(JoinAnswer),
    /// Answer the `Join` call that is the current input.
    AnswerJoin(JoinAnswer),
    /// Make the record durable, **then** continue with [`BranchInput::Recorded`]; no message may be sent
    /// before that.
    Record(Record),
    /// Append the record without waiting for an fsync: losing it in a crash breaks no rule (R4).
    RecordUnforced(Record),
    /// Send the vote in reply to all pending Prepares, including the current input if it is one.
    Vote(Vote),
    /// Send the vote only in reply to the Prepare that is the current input.
    Answer(Vote),
    /// Have the resource manager commit; continue with [`BranchInput::Applied`].
    Commit {
        /// The redo data of the promise.
        redo: Bytes,
    },
    /// Have the resource manager release its locks; continue with [`BranchInput::Applied`].
    Abort {
        /// The redo data of the locks.
        redo: Bytes,
    },
    /// Acknowledge all pending deliveries of the decision, including the current input if it is one.
    Acknowledge,
    /// Ask the coordinator for the decision (R5).
    Inquire,
    /// Refuse the message and raise an alarm; the message has no effect (R9).
    Refuse(Violation),
    /// The input had no effect, for this reason.
    Ignored(IgnoreReason),
}
