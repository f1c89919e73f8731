//! Messages between coordinators and participants.

use std::fmt;

use unanimo_core::table::Witness;
use unanimo_core::{Members, Operation, ParticipantId, RequestHash, TransactionId, Vote};

use super::names::{Names, NodeRun, transaction_name};

/// A sender or receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    Coordinator(NodeRun),
    Participant(ParticipantId),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Coordinator(node_run) => node_run.fmt(f),
            Self::Participant(participant) => participant.fmt(f),
        }
    }
}

/// The answer to an inquiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InquiryAnswer {
    Committed,
    Aborted,
    Undecided,
}

/// A message. `request_hash` identifies its request, for the checks of the rules. In the real protocol,
/// Aborts and votes do not carry this hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    Prepare {
        members: Members,
        request_hash: RequestHash,
        operation: Option<Operation>,
        remaining_ms: u64,
    },
    Commit {
        request_hash: RequestHash,
    },
    Abort {
        request_hash: RequestHash,
    },
    Inquire {
        members: Members,
        request_hash: RequestHash,
    },
    Voted {
        request_hash: RequestHash,
        vote: Vote,
        witness: Option<Witness>,
    },
    Acknowledged {
        witness: Option<Witness>,
    },
    Answered {
        request_hash: RequestHash,
        answer: InquiryAnswer,
    },
}

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) from: Address,
    pub(crate) to: Address,
    pub(crate) transaction: TransactionId,
    pub(crate) message: Message,
}

impl Envelope {
    /// The message without its addresses.
    pub(crate) fn content(&self, names: &Names) -> String {
        let named = |hash: &RequestHash| names.request(self.transaction, *hash);
        match &self.message {
            Message::Prepare {
                request_hash,
                operation: Some(operation),
                ..
            } => format!(
                "Prepare {} {}",
                named(request_hash),
                String::from_utf8_lossy(operation.as_bytes())
            ),
            Message::Prepare { request_hash, .. } => {
                format!("Prepare {} without operation", named(request_hash))
            }
            Message::Commit { request_hash } => format!("Commit {}", named(request_hash)),
            Message::Abort { request_hash } => format!("Abort {}", named(request_hash)),
            Message::Inquire { request_hash, .. } => format!("Inquire {}", named(request_hash)),
            Message::Voted {
                request_hash,
                vote,
                witness,
            } => match witness {
                Some(witness) => format!(
                    "Voted {} {vote} {}{}",
                    named(request_hash),
                    witness.generation,
                    witness.position
                ),
                None => format!("Voted {} {vote}", named(request_hash)),
            },
            Message::Acknowledged { witness } => {
                let name = transaction_name(self.transaction);
                match witness {
                    Some(witness) => {
                        format!("Acknowledged {name} {}{}", witness.generation, witness.position)
                    }
                    None => format!("Acknowledged {name}"),
                }
            }
            Message::Answered { request_hash, answer } => {
                format!("Answered {} {answer:?}", named(request_hash))
            }
        }
    }

    /// The message in its printed form.
    pub(crate) fn line(&self, names: &Names) -> String {
        format!("{} → {} {}", self.from, self.to, self.content(names))
    }
}
