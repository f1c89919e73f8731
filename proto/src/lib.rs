//! The messages of Unanimo: the code generated from the `.proto` files, and the only conversions between
//! messages on the wire or on disk and the types of [`unanimo_core`].
//!
//! The comments in `proto/unanimo/v1/unanimo.proto` are the reference of the public interface. Everything
//! from the network or the disk is parsed here, once. Protobuf leaves every field optional; the types of this
//! crate do not.

pub mod identity;
#[doc(hidden)]
pub mod misdirection;
pub mod storage;

mod codec;
mod context;
mod convert;
mod error;
mod participant_version;
mod settlement;

pub use context::{
    BRANCH_KEY, BadContext, BranchReport, BranchState, CALL_KEY, CONTEXT_KEY, CallWork, Context, HOLD_KEY,
    refuse_call,
};
pub use convert::{
    AbortMessage, CommitMessage, Inquiry, InquiryAnswer, MalformedMessage, MalformedRegistration,
    NumberedMessage, Outcome, ParticipantAnswer, ParticipantCall, ParticipantMessage, ParticipantReply,
    PrepareMessage, PrepareVote, RegisterMessage, RegistrationReceipt, answers_from_wire, answers_to_wire,
    audit_entry_to_wire, calls_from_wire, calls_to_wire, check_cluster, decode_members, encode_members,
    encode_names, error_from_wire, error_to_wire, known_members, malformed_answer, members_from_wire,
    members_to_wire, operation_branches, receipts_from_wire, receipts_to_wire, trace_from_wire,
    trace_to_wire, transaction_from_wire, whole_milliseconds,
};
pub use error::{
    ERROR_DOMAIN, ErrorReason, definite, describe, forbidden, is_tls_required, never_processed, never_sent,
    not_sent, reason_of, refusal, refused, retry_after, tls_required, with_retry_after,
};
pub use participant_version::{add_version, forward_version, version_in};

pub use settlement::{is_settled_by_operator, settled_by_operator};

/// The public messages and services, package `unanimo.v1`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod v1 {
    tonic::include_proto!("unanimo.v1");
}

/// Messages between coordinator nodes and records on disk, package `unanimo.internal.v1`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod internal {
    tonic::include_proto!("unanimo.internal.v1");
}

/// The encoded descriptors of every `.proto` file, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/unanimo.descriptors.bin"));
