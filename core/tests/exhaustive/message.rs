//! Messages between coordinators and participants.

use unanimo_core::table::Witness;

/// The vote of a member. Its result or reason is left out: see [`outputs`](super::outputs).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum MemberVote {
    Yes,
    ReadOnly,
    No,
}

/// The answer to an inquiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum InquiryAnswer {
    Committed,
    Aborted,
}

/// A message or a reply. Votes and answers to inquiries name the request that they reply to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Message {
    Prepare {
        request: u8,
        members: u8,
        with_operation: bool,
    },
    Commit {
        request: u8,
    },
    /// `request` is none if the abort was recorded without one.
    Abort {
        request: Option<u8>,
    },
    Inquire {
        request: u8,
        members: u8,
    },
    Voted {
        request: u8,
        vote: MemberVote,
        /// The run of the operation whose result or refusal the vote has.
        run: Option<u8>,
        witness: Option<Witness>,
    },
    /// Sent instead of a vote if the transaction is closed at the member.
    Expired,
    /// The notice that a Commit is visible.
    Applied,
    Acknowledged {
        witness: Option<Witness>,
    },
    Answered {
        request: u8,
        answer: InquiryAnswer,
    },
}

/// A message between a coordinator node and a member. Once sent it stays in flight: it may be delivered at
/// any time, any number of times, or never, like in a real network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Envelope {
    pub(crate) node: u8,
    pub(crate) member: u8,
    pub(crate) transaction: u8,
    pub(crate) message: Message,
}

impl Envelope {
    /// Whether the coordinator is the receiver.
    pub(crate) fn goes_to_node(&self) -> bool {
        match self.message {
            Message::Inquire { .. }
            | Message::Voted { .. }
            | Message::Expired
            | Message::Applied
            | Message::Acknowledged { .. } => true,
            Message::Prepare { .. }
            | Message::Commit { .. }
            | Message::Abort { .. }
            | Message::Answered { .. } => false,
        }
    }
}
