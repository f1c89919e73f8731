//! Conversions between public messages and core types. Messages are parsed here, once (R9, R11).

mod decisions;
mod inquiry;
mod lock_wait;
mod members;
mod outcome;
pub(crate) mod outputs;
mod participant_answers;
mod participant_calls;
mod prepare;
mod register;

use bytes::Bytes;
use thiserror::Error;
use tonic::Status;
use unanimo_core::table::AuditEntry;
use unanimo_core::{
    CallNumberError, ClusterId, IdError, KeyError, Operation, ParticipantId, RequestHash, TransactionId,
};
use unanimo_trace::TraceContext;

use crate::{ErrorReason, refusal, v1};

pub use decisions::{AbortMessage, CommitMessage};
pub use inquiry::{Inquiry, InquiryAnswer};
pub use members::{
    decode_members, encode_members, encode_names, known_members, members_from_wire, members_to_wire,
};
pub(crate) use members::{decode_names, encode_keys, names_from_wire};
pub use outcome::Outcome;
pub use outputs::{initiator_vote_from_wire, initiator_vote_to_wire};
pub use participant_answers::{
    ParticipantAnswer, ParticipantReply, answers_from_wire, answers_to_wire, malformed_answer,
};
pub use participant_calls::{ParticipantCall, ParticipantMessage, calls_from_wire, calls_to_wire};
pub use prepare::{PrepareMessage, PrepareVote, operations_to_wire, receipts_from_wire, receipts_to_wire};
pub(crate) use register::addresses_to_wire;
pub use register::{MalformedRegistration, RegisterMessage, RegistrationReceipt};

/// A call or an answer on a stream, with the number that pairs the two.
pub type NumberedMessage<T> = (u64, T);

/// A malformed message. Definite: it had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MalformedMessage {
    /// A name or id is malformed.
    #[error(transparent)]
    Id(#[from] IdError),
    /// An idempotency key is malformed.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The number of a call in a receipt is malformed.
    #[error(transparent)]
    CallNumber(#[from] CallNumberError),
    /// A required field is missing.
    #[error("field {field} is missing")]
    Missing {
        /// The field, as in the .proto file.
        field: &'static str,
    },
    /// A field has the wrong length.
    #[error("field {field} has {found} bytes, expected {expected}")]
    WrongLength {
        /// Name of the protobuf field.
        field: &'static str,
        /// The required length, in bytes.
        expected: usize,
        /// The received length, in bytes.
        found: usize,
    },
    /// A list names a participant twice.
    #[error("{participant} is named twice in {field}")]
    Repeated {
        /// Name of the protobuf field.
        field: &'static str,
        /// The name that occurs twice.
        participant: ParticipantId,
    },
    /// A list that must have an entry is empty.
    #[error("{field} is empty")]
    Empty {
        /// Name of the protobuf field.
        field: &'static str,
    },
    /// A list of members cannot be decoded.
    #[error("field {field} is not a list of members: {source}")]
    NoList {
        /// Name of the protobuf field.
        field: &'static str,
        /// Why its bytes cannot be decoded.
        source: prost::DecodeError,
    },
    /// The reply and the call name different transactions.
    #[error("the reply is about transaction {about:?}, but the call was about {transaction}")]
    OfAnother {
        /// The transaction of the reply.
        about: String,
        /// The transaction of the call.
        transaction: TransactionId,
    },
    /// The receiver of a Prepare, the sender of an inquiry, or the participant of a receipt is not among the
    /// members.
    #[error("participant {participant} is not among the members")]
    NotAMember {
        /// The participant that is missing from the list.
        participant: ParticipantId,
    },
}

impl From<MalformedMessage> for Status {
    fn from(error: MalformedMessage) -> Self {
        refusal(ErrorReason::Malformed, error.to_string())
    }
}

/// Refuses a message of another cluster (R11).
pub fn check_cluster(ours: &ClusterId, claimed: &str) -> Result<(), Status> {
    if claimed == ours.as_str() {
        return Ok(());
    }
    let claimed: String = claimed.chars().take(80).collect();
    let message = format!("the message is for cluster {claimed:?}, this is cluster {ours}; nothing was done");
    Err(refusal(ErrorReason::WrongCluster, message))
}

/// Converts an error to an answer on a stream.
pub fn error_to_wire(error: &Status) -> v1::CallError {
    v1::CallError {
        code: error.code().into(),
        message: error.message().to_owned(),
        details: Bytes::copy_from_slice(error.details()),
    }
}

/// Converts an error answer on a stream to the status that a unary call would return.
pub fn error_from_wire(error: v1::CallError) -> Status {
    Status::with_details(error.code.into(), error.message, error.details)
}

/// Parses a transaction id.
pub fn transaction_from_wire(text: &str) -> Result<TransactionId, MalformedMessage> {
    if text.is_empty() {
        return Err(MalformedMessage::Missing { field: "transaction" });
    }
    Ok(text.parse()?)
}

/// A timeout for the wire, rounded up, because 0 selects the default.
pub fn whole_milliseconds(timeout: std::time::Duration) -> u32 {
    u32::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}

/// A watermark for the wire; the empty string stands for none.
fn watermark_to_wire(watermark: Option<TransactionId>) -> String {
    watermark.map_or_else(String::new, String::from)
}

fn watermark_from_wire(text: &str) -> Result<Option<TransactionId>, MalformedMessage> {
    if text.is_empty() {
        return Ok(None);
    }
    Ok(Some(text.parse()?))
}

pub(crate) fn participant_from_wire(text: &str) -> Result<ParticipantId, MalformedMessage> {
    if text.is_empty() {
        return Err(MalformedMessage::Missing { field: "participant" });
    }
    Ok(text.parse()?)
}

/// Parses the branches of a `Submit`. [`unanimo_core::Request`] validates them.
pub fn operation_branches(
    branches: Vec<v1::Branch>,
) -> Result<Vec<(ParticipantId, Operation)>, MalformedMessage> {
    let parse = |branch: v1::Branch| {
        Ok((
            participant_from_wire(&branch.participant)?,
            Operation::new(branch.operation),
        ))
    };
    branches.into_iter().map(parse).collect()
}

pub(crate) fn hash_from_wire(bytes: &[u8]) -> Result<RequestHash, MalformedMessage> {
    let hash: [u8; 32] = bytes.try_into().map_err(|_| MalformedMessage::WrongLength {
        field: "request_hash",
        expected: 32,
        found: bytes.len(),
    })?;
    Ok(RequestHash::from_bytes(hash))
}

pub(crate) fn hash_to_wire(hash: RequestHash) -> Bytes {
    Bytes::copy_from_slice(hash.as_bytes())
}

/// Converts an entry of the audit trail for an operator.
pub fn audit_entry_to_wire(entry: AuditEntry) -> v1::AuditEntry {
    v1::AuditEntry {
        time_unix_ms: entry.time.unix_ms(),
        caller: entry.caller,
        node: entry.node,
        command: entry.command,
        failure: entry.failure,
    }
}

/// Encodes a trace context.
pub fn trace_to_wire(context: &TraceContext) -> v1::TraceContext {
    v1::TraceContext {
        parent: context.parent(),
        state: context.state().to_owned(),
    }
}

/// None if the trace context is malformed.
pub fn trace_from_wire(context: &v1::TraceContext) -> Option<TraceContext> {
    TraceContext::parse(&context.parent, &context.state)
}
