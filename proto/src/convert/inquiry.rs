//! Inquiries of participants, and the answers to them (R5).

use tonic::Status;
use unanimo_core::{Decision, Members, ParticipantId, RequestHash, TransactionId};

use super::outcome::{aborted_to_wire, reason_from_wire};
use super::{
    MalformedMessage, decode_members, encode_members, hash_from_wire, hash_to_wire, transaction_from_wire,
};
use crate::{ErrorReason, reason_of, v1};

/// An inquiry about one branch in doubt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inquiry {
    /// The transaction whose decision is requested.
    pub transaction: TransactionId,
    /// Hash of the request that the branch prepared for.
    pub request_hash: RequestHash,
    /// Every member.
    pub members: Members,
}

impl From<Inquiry> for v1::Inquiry {
    fn from(inquiry: Inquiry) -> Self {
        Self {
            transaction: inquiry.transaction.into(),
            request_hash: hash_to_wire(inquiry.request_hash),
            members: Some(encode_members(&inquiry.members)),
        }
    }
}

impl Inquiry {
    /// Parses an inquiry of participant `inquirer`, which must be a member.
    pub fn from_wire(inquiry: v1::Inquiry, inquirer: &ParticipantId) -> Result<Self, MalformedMessage> {
        let members = decode_members("members", inquiry.members.as_ref())?;
        if !members.contains(inquirer) {
            return Err(MalformedMessage::NotAMember {
                participant: inquirer.clone(),
            });
        }
        Ok(Self {
            transaction: transaction_from_wire(&inquiry.transaction)?,
            request_hash: hash_from_wire(&inquiry.request_hash)?,
            members,
        })
    }
}

/// The answer to an inquiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InquiryAnswer {
    /// The table has recorded this decision.
    Decided(Decision),
    /// No decision is known; the participant retries later.
    Undecided,
    /// The inquiry was refused and had no effect. The branch stays in doubt (R3).
    Refused {
        /// The reason; none if this version does not know it.
        reason: Option<ErrorReason>,
        /// The explanation as text.
        message: String,
    },
}

impl InquiryAnswer {
    /// Converts an error status into the `Refused` answer to one inquiry.
    pub fn refused(status: &Status) -> Self {
        Self::Refused {
            reason: reason_of(status),
            message: status.message().to_owned(),
        }
    }

    /// Converts the answer for the wire. `transaction` is echoed as the participant wrote it, even if it is
    /// malformed.
    pub fn to_wire(self, transaction: impl ToString) -> v1::InquiryAnswer {
        use v1::inquiry_answer::Answer;
        let answer = match self {
            Self::Decided(Decision::Commit) => Answer::Committed(v1::Committed::default()),
            Self::Decided(Decision::Abort(reason)) => Answer::Aborted(aborted_to_wire(reason)),
            Self::Undecided => Answer::Undecided(v1::Undecided {}),
            Self::Refused { reason, message } => Answer::Refused(v1::InquiryRefused {
                reason: reason.map_or_else(String::new, |reason| reason.as_str().to_owned()),
                message,
            }),
        };
        v1::InquiryAnswer {
            transaction: transaction.to_string(),
            answer: Some(answer),
        }
    }
}

impl TryFrom<v1::InquiryAnswer> for (TransactionId, InquiryAnswer) {
    type Error = MalformedMessage;

    fn try_from(answer: v1::InquiryAnswer) -> Result<Self, MalformedMessage> {
        use v1::inquiry_answer::Answer;
        let transaction = transaction_from_wire(&answer.transaction)?;
        let answer = match answer
            .answer
            .ok_or(MalformedMessage::Missing { field: "answer" })?
        {
            Answer::Committed(_) => InquiryAnswer::Decided(Decision::Commit),
            Answer::Aborted(aborted) => InquiryAnswer::Decided(Decision::Abort(reason_from_wire(aborted)?)),
            Answer::Undecided(_) => InquiryAnswer::Undecided,
            Answer::Refused(refused) => InquiryAnswer::Refused {
                reason: ErrorReason::parse(&refused.reason),
                message: refused.message,
            },
        };
        Ok((transaction, answer))
    }
}
