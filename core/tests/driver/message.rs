//! Messages between coordinators and participants.

use unanimo_core::table::Witness;
use unanimo_core::{Members, Operation, RequestHash, TransactionId, Vote};

use super::names::{Member, NodeRun};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum InquiryAnswer {
    Committed,
    Aborted,
    Undecided,
}

/// A message or a reply. `request_hash` identifies its request. In the real protocol an Abort lacks this
/// hash, and a vote has it only as the reply to a call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Message {
    Prepare {
        members: Members,
        request_hash: RequestHash,
        operation: Option<Operation>,
        /// A duration, so that the clocks of two processes may differ (R8).
        remaining_ms: u64,
    },
    Commit {
        request_hash: RequestHash,
    },
    Abort {
        request_hash: RequestHash,
    },
    Answered {
        request_hash: RequestHash,
        answer: InquiryAnswer,
    },
    Voted {
        request_hash: RequestHash,
        vote: Vote,
        witness: Option<Witness>,
    },
    /// The notice that a Commit is visible.
    Applied,
    Acknowledged {
        witness: Option<Witness>,
    },
    Inquire {
        members: Members,
        request_hash: RequestHash,
    },
}

impl Message {
    /// Whether the coordinator is the receiver.
    pub(crate) fn is_for_node(&self) -> bool {
        match self {
            Self::Prepare { .. } | Self::Commit { .. } | Self::Abort { .. } | Self::Answered { .. } => false,
            Self::Voted { .. } | Self::Applied | Self::Acknowledged { .. } | Self::Inquire { .. } => true,
        }
    }
}

/// A message in flight between a node and a participant, in the direction that its kind implies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Envelope {
    pub(crate) node: NodeRun,
    pub(crate) member: Member,
    pub(crate) transaction: TransactionId,
    pub(crate) message: Message,
}
