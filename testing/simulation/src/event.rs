//! The events of a run, for the invariants and the transcript.

mod command_line;
mod line;
mod message_line;

use unanimo_core::table::{Command, CommandResult, DecisionRecord};
use unanimo_core::{
    BranchEffect, BranchPhase, Generation, Record, RequestHash, TransactionId, TransactionPhase, Vote,
};

use crate::idempotency_key::Key;
use crate::journal::CrashResult;
use crate::log_message::{Entry, LogMessage};
use crate::message::{Message, Reply};
use crate::node::Node;
use crate::schedule::{Fate, FaultKind, Time};

use line::Line;
pub(crate) use line::Names;

/// The result of an initiator's call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Conclusion {
    Committed,
    Aborted,
    /// The key's latest attempt is aborted, and another may follow.
    Failed,
    /// Definitely refused: no attempt of this call has started anything.
    Refused(crate::message::RefusalReason),
    /// Timed out before any attempt was sent. Neither this call nor an earlier one has started anything.
    NotStarted,
    /// Timed out after every attempt was refused. The last refusal was for an id that is ahead of cluster
    /// time, perhaps by days. The outcome is unknown.
    Premature,
    /// The id has expired: the outcome is permanently unknown.
    Expired,
    Undecided,
    Unknown,
}

pub(crate) enum Event<'a> {
    FaultInjected(&'a FaultKind),
    FaultEnded(Node),
    FaultsStopped,
    Crashed {
        node: Node,
        journal_tail: Option<CrashResult>,
        /// Number of lost log entries.
        lost: u64,
    },
    Started {
        node: Node,
        incarnation: u32,
    },
    /// The participant concludes that its data is an old copy, and stops.
    Outdated {
        node: Node,
    },
    /// The participant's disk was replaced: if `old`, by an old copy whose journal ends at `end`; otherwise
    /// by its newest disk.
    DiskReplaced {
        node: Node,
        end: u64,
        old: bool,
    },
    Sent {
        from: Node,
        to: Node,
        message: &'a Message,
    },
    FateApplied {
        key: String,
        fate: Fate,
    },
    Delivered {
        from: Node,
        to: Node,
        message: &'a Message,
    },
    Dropped {
        from: Node,
        to: Node,
        message: &'a Message,
        why: &'static str,
    },
    Elected {
        node: Node,
        term: u64,
        last_index: u64,
        /// Whether the new leader has all committed entries.
        complete: bool,
    },
    Resigned {
        node: Node,
        term: u64,
    },
    Ready {
        node: Node,
        term: u64,
    },
    Unready {
        node: Node,
        why: &'static str,
    },
    /// Uncommitted entries were truncated.
    Truncated {
        node: Node,
        entries: usize,
        /// Whether a committed entry was truncated as well, which violates a rule.
        committed: bool,
    },
    Installed {
        node: Node,
        index: u64,
    },
    Applied {
        node: Node,
        index: u64,
        entry: &'a Entry,
        /// Whether this node is the first to apply the entry.
        first: bool,
        /// Whether the entry is durable on a quorum. Checked only if `first`; otherwise true.
        safe: bool,
        applied: Option<&'a CommandResult>,
        /// The transaction's decision record before this entry was applied.
        before: Option<&'a DecisionRecord>,
    },
    /// A decision was dropped from the table. Only the first replica to drop it reports this event.
    Forgotten {
        transaction: TransactionId,
        record: &'a DecisionRecord,
    },
    TransactionMoved {
        node: Node,
        transaction: TransactionId,
        request_hash: RequestHash,
        from: Option<&'a TransactionPhase>,
        to: &'a TransactionPhase,
    },
    Adopted {
        node: Node,
        transaction: TransactionId,
        request_hash: RequestHash,
    },
    DeadlineFired {
        node: Node,
        transaction: TransactionId,
        /// Duration of the voting phase.
        voting: Time,
        /// Interval before an unanswered call is retried.
        attempt: Time,
    },
    /// A vote reaches a coordinator that is collecting the transaction's votes.
    VoteReached {
        node: Node,
        /// The member that voted.
        at: u8,
        transaction: TransactionId,
        request_hash: RequestHash,
        vote: &'a Vote,
    },
    /// The number of transactions in flight at a coordinator, or of branches in flight at a participant, with
    /// its limit.
    Load {
        node: Node,
        count: u64,
        limit: u64,
    },
    BranchMoved {
        at: u8,
        transaction: TransactionId,
        from: &'a BranchPhase,
        to: &'a BranchPhase,
    },
    Written {
        at: u8,
        position: u64,
        record: &'a Record,
        forced: bool,
    },
    Synced {
        at: u8,
        upto: u64,
    },
    /// A record has reached the disk, in a sync or by chance in a crash.
    OnDisk {
        at: u8,
        position: u64,
        record: &'a Record,
    },
    SyncFailed {
        node: Node,
    },
    WorkBegan {
        at: u8,
        transaction: TransactionId,
        what: ResourceCall,
    },
    WorkDone {
        at: u8,
        transaction: TransactionId,
        what: ResourceCall,
        result: String,
        /// Whether the call is a commit that was applied before. `changed` is whether the commit has changed
        /// the account.
        repeated: bool,
        changed: bool,
        balance: i64,
    },
    Restored {
        at: u8,
        transaction: TransactionId,
    },
    /// The participant accepts traffic. `without_hold` is a prepared branch whose hold was not restored.
    Serving {
        at: u8,
        generation: Generation,
        without_hold: Option<TransactionId>,
    },
    Registered {
        at: u8,
        generation: Generation,
    },
    /// The participant has made this watermark durable.
    Closed {
        at: u8,
        below: TransactionId,
    },
    Alarm {
        node: Node,
        transaction: TransactionId,
        what: String,
    },
    /// A leader has read the clocks of a majority, and proposes this time.
    TimeRead {
        time: unanimo_core::Timestamp,
        /// Whether no time is recorded yet.
        is_first: bool,
    },
    Concluded {
        initiator: Node,
        /// When the call started.
        since: u64,
        transaction: TransactionId,
        /// None if the initiator does not know the request.
        request_hash: Option<RequestHash>,
        key: Option<Key>,
        conclusion: &'a Conclusion,
    },
    Quiescent,
    /// At the end: the balance of an account, and the balance that the committed transactions imply.
    Settled {
        at: u8,
        balance: i64,
        expected: i64,
    },
    /// At the end: this node's table differs from that of `c1`.
    TableDiverged {
        node: Node,
    },
    /// Work is unfinished long after the faults have stopped.
    Stuck {
        what: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceCall {
    Prepare,
    Extend,
    Vote,
    Commit,
    Abort,
}

impl ResourceCall {
    /// The call that an effect requires.
    pub(crate) fn of(effect: &BranchEffect) -> Self {
        match effect {
            BranchEffect::Prepare(_) | BranchEffect::Join(_) => Self::Prepare,
            BranchEffect::Extend { .. } => Self::Extend,
            BranchEffect::RequestVote { .. } => Self::Vote,
            BranchEffect::Commit { .. } => Self::Commit,
            BranchEffect::Abort { .. } => Self::Abort,
            other => unreachable!("{other:?} is not a resource manager call"),
        }
    }
}

impl Event<'_> {
    /// A participant's reply, with the branch and the request that it answers.
    pub(crate) fn sent_reply(&self) -> Option<(u8, TransactionId, RequestHash, &Reply)> {
        match self {
            Self::Sent {
                from: Node::Participant(at),
                message:
                    Message::Replied {
                        transaction,
                        request_hash,
                        reply,
                        ..
                    },
                ..
            } => Some((*at, *transaction, *request_hash, reply)),
            _ => None,
        }
    }

    /// Whether the event is routine, such as a heartbeat. Transcripts omit routine events.
    pub(crate) fn is_routine(&self) -> bool {
        match self {
            Self::Sent { message, .. } | Self::Delivered { message, .. } | Self::Dropped { message, .. } => {
                let Message::Log(message) = message else {
                    return false;
                };
                matches!(message, LogMessage::Append(_) | LogMessage::AppendReply { .. })
            }
            Self::Applied { entry, .. } => {
                matches!(entry.command, None | Some(Command::Advance(_)))
            }
            Self::TimeRead { is_first, .. } => !is_first,
            Self::Load { .. } | Self::VoteReached { .. } | Self::OnDisk { .. } => true,
            _ => false,
        }
    }

    /// The event as a line of a transcript.
    pub(crate) fn line<'b>(&'b self, names: &'b Names) -> Line<'b> {
        Line::new(self, names)
    }
}
