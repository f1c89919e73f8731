//! The messages between initiators, coordinators and participants.

use std::fmt;
use std::rc::Rc;

use unanimo_core::attempt::Standing;
use unanimo_core::coordinator::Refusal;
use unanimo_core::registration::{RegistrationPurpose, RegistrationReply};
use unanimo_core::table::{Command, Witness};
use unanimo_core::{
    BranchInput, Decision, Generation, JoinAnswer, Members, Receipts, Request, RequestHash, Results,
    Timestamp, TransactionId, Vote,
};

use crate::idempotency_key::Key;
use crate::log_message::LogMessage;
use crate::node::Node;

/// A message in transit.
#[derive(Clone, Debug)]
pub(crate) struct Envelope {
    pub(crate) from: Node,
    pub(crate) to: Node,
    /// For a reply, the only incarnation that may receive it, because the call's connection closes when the
    /// caller's process ends. None for a call, which reaches whichever process is at the address.
    pub(crate) incarnation: Option<u32>,
    /// The sender's incarnation, to which the reply goes.
    pub(crate) sender: u32,
    /// The receiver's incarnation at the time of sending.
    pub(crate) receiver: u32,
    pub(crate) message: Message,
}

/// A request from an initiator or a participant to a coordinator.
#[derive(Clone, Debug)]
pub(crate) enum CoordinatorRequest {
    Submit {
        transaction: TransactionId,
        request: Rc<Request>,
        key: Option<Key>,
        /// The aborted attempt that this one follows.
        after: Option<TransactionId>,
    },
    Begin,
    Commit {
        transaction: TransactionId,
        members: Rc<Members>,
        receipts: Rc<Receipts>,
    },
    Abort {
        transaction: TransactionId,
        members: Rc<Members>,
    },
    Outcome {
        transaction: TransactionId,
    },
    /// A participant registers at its address.
    Register(Command, RegistrationPurpose),
    /// A participant is in doubt.
    Inquire(Rc<Vec<BranchInquiry>>),
}

impl CoordinatorRequest {
    /// The members of the request, as far as the call names them.
    pub(crate) fn members(&self) -> Members {
        match self {
            Self::Submit { request, .. } => request.branches().keys().cloned().collect(),
            Self::Commit { members, .. } | Self::Abort { members, .. } => (**members).clone(),
            Self::Begin | Self::Outcome { .. } | Self::Register(..) | Self::Inquire(_) => Members::new(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CoordinatorReply {
    Decided(TransactionId, Decision, Answer),
    Begun(Timestamp),
    /// Sent only in reply to an `Outcome` query.
    Undecided,
    /// The reply to the registration with this witness.
    Registered(Witness, RegistrationReply),
    Inquired(Vec<(TransactionId, RequestHash, InquiryAnswer)>),
    Refused(RefusalReason),
}

impl CoordinatorReply {
    /// An outcome, whose [`Answer`] the node fills in when it sends the reply.
    pub(crate) fn decided(transaction: TransactionId, decision: Decision) -> Self {
        let (results, standing) = (Results::new(), Standing::Final);
        Self::Decided(transaction, decision, Answer { results, standing })
    }
}

/// What a reply has beside the decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) results: Results,
    /// The standing of the key; final for a call without one.
    pub(crate) standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalReason {
    NoLeader,
    /// The outcome is unknown: the request may have been recorded.
    Unknown,
    Overloaded,
    Premature,
    UnknownParticipant,
    Mismatch,
    Expired,
    Unregistered,
    Violation,
}

impl RefusalReason {
    /// Whether the refusal is permanent, so that a retry cannot succeed.
    pub(crate) const fn is_final(self) -> bool {
        matches!(
            self,
            Self::UnknownParticipant | Self::Mismatch | Self::Expired | Self::Violation
        )
    }

    /// Whether the refusal proves that this call has started nothing.
    pub(crate) const fn started_nothing(self) -> bool {
        matches!(self, Self::NoLeader | Self::Overloaded | Self::Premature)
    }
}

impl From<Refusal> for RefusalReason {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Expired { .. } => Self::Expired,
            Refusal::Premature { .. } => Self::Premature,
            Refusal::Mismatch { .. } => Self::Mismatch,
            Refusal::TimeUnknown => Self::NoLeader,
            Refusal::UnknownParticipant { .. } => Self::UnknownParticipant,
            Refusal::NotAllowed(_) | Refusal::Lost { .. } => {
                unreachable!("refusal that the simulation does not model: {refusal:?}")
            }
        }
    }
}

/// A branch in doubt.
#[derive(Clone, Debug)]
pub(crate) struct BranchInquiry {
    pub(crate) transaction: TransactionId,
    pub(crate) request_hash: RequestHash,
    pub(crate) members: Members,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum InquiryAnswer {
    Decided(Decision),
    Undecided,
    Refused(RefusalReason),
}

#[derive(Clone, Debug)]
pub(crate) enum Reply {
    /// None if the participant refused the Join before it reached a branch, so nothing has changed.
    Joined(Option<(Generation, JoinAnswer)>),
    /// A numbered call has joined this work, at its receiver and at the services behind that.
    Reported(Receipts),
    Voted(Vote, Option<Witness>),
    /// The acknowledgement of a Commit carries the end position of the journal.
    Acknowledged(Option<Witness>),
    /// A Prepare or a decision is refused.
    Refused {
        prepare: bool,
        why: RefusalReason,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum Message {
    /// A call to a coordinator.
    Call { call: u64, request: CoordinatorRequest },
    /// The reply to a `Call`.
    Answered { call: u64, answer: CoordinatorReply },
    /// A call to a branch, from a coordinator or the application.
    Input {
        transaction: TransactionId,
        /// [`RequestHash::NONE`] for the application's own calls.
        request_hash: RequestHash,
        /// The number of the application's call; 0 in a coordinator's calls.
        call: u64,
        /// The time left until the deadline, if any, counted from arrival. It is relative because the nodes'
        /// clocks may differ (R8).
        remaining_ms: u64,
        input: BranchInput,
        watermark: Option<TransactionId>,
    },
    /// A branch's reply to its caller, with the ids of the call.
    Replied {
        transaction: TransactionId,
        request_hash: RequestHash,
        call: u64,
        reply: Reply,
    },
    /// A message between replicas of the log.
    Log(LogMessage),
}

const KINDS: [&str; 19] = [
    "Call",
    "Answered",
    "Join",
    "Joined",
    "Prepare",
    "Voted",
    "Deliver",
    "Acknowledged",
    "Refused",
    "Inquire",
    "Inquired",
    "Register",
    "Registered",
    "RequestVote",
    "RequestVoteReply",
    "Append",
    "AppendReply",
    "Snapshot",
    "AppendEntries",
];

pub(crate) fn kind_name(kind: u8) -> &'static str {
    KINDS.get(usize::from(kind)).copied().unwrap_or("?")
}

pub(crate) fn kind_named(name: &str) -> Option<u8> {
    KINDS
        .iter()
        .position(|kind| *kind == name)
        .map(|index| index as u8)
}

impl Message {
    /// The message's kind, as an index into `KINDS`.
    pub(crate) const fn kind(&self) -> u8 {
        match self {
            Self::Call { request, .. } => match request {
                CoordinatorRequest::Inquire(_) => 9,
                CoordinatorRequest::Register(..) => 11,
                _ => 0,
            },
            Self::Answered { answer, .. } => match answer {
                CoordinatorReply::Inquired(_) => 10,
                CoordinatorReply::Registered(..) => 12,
                _ => 1,
            },
            Self::Input { input, .. } => match input {
                BranchInput::Join(_) => 2,
                BranchInput::Prepare(_) => 4,
                _ => 6,
            },
            Self::Replied { reply, .. } => match reply {
                Reply::Joined(_) | Reply::Reported(_) => 3,
                Reply::Voted(..) => 5,
                Reply::Acknowledged(_) => 7,
                Reply::Refused { .. } => 8,
            },
            Self::Log(message) => match message {
                LogMessage::RequestVote { .. } => 13,
                LogMessage::RequestVoteReply { .. } => 14,
                LogMessage::Append(append) if append.entries.is_empty() => 15,
                LogMessage::Append(_) => 18,
                LogMessage::AppendReply { .. } => 16,
                LogMessage::Snapshot { .. } => 17,
            },
        }
    }

    pub(crate) const fn transaction(&self) -> Option<TransactionId> {
        match self {
            Self::Call { request, .. } => match request {
                CoordinatorRequest::Submit { transaction, .. }
                | CoordinatorRequest::Commit { transaction, .. }
                | CoordinatorRequest::Abort { transaction, .. }
                | CoordinatorRequest::Outcome { transaction } => Some(*transaction),
                CoordinatorRequest::Begin
                | CoordinatorRequest::Register(..)
                | CoordinatorRequest::Inquire(_) => None,
            },
            Self::Answered {
                answer: CoordinatorReply::Decided(transaction, ..),
                ..
            }
            | Self::Input { transaction, .. }
            | Self::Replied { transaction, .. } => Some(*transaction),
            _ => None,
        }
    }

    /// Whether the message may be lost but neither duplicated nor replayed. That holds for the application's
    /// calls without numbers, whose copies a branch could not recognise.
    pub(crate) fn is_sent_once(&self) -> bool {
        matches!(self, Self::Input { input: BranchInput::Join(request), .. } if request.id.is_none())
    }

    pub(crate) fn is_numbered_call(&self) -> bool {
        matches!(self, Self::Input { input: BranchInput::Join(request), .. } if request.id.is_some())
    }
}

impl fmt::Display for RefusalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
