//! The contract between Unanimo's processes: its messages, and what they mean.
//!
//! This crate is internal to Unanimo's Rust libraries, whose users need not name it. Its `.proto` files are
//! public: a client or participant in another language is generated from `unanimo/v1/unanimo.proto`, whose
//! comments are the reference of the interface.
//!
//! | Part | Content |
//! |---|---|
//! | [`v1`] | The generated messages and services for initiators, participants and operators. |
//! | [`internal`] | The generated messages between coordinator nodes, and the records on disk. |
//! | [`PrepareMessage`], [`Outcome`], … | The parsed messages, made of the types of [`unanimo_core`]. |
//! | [`storage`] | The same conversions for records on disk. |
//! | [`ErrorReason`] | Why a call was refused, and what the caller may conclude. |
//! | [`identity`], [`Context`] | Metadata: a cluster's identity, and an interactive transaction's context. |
//! | [`CallReports`] | What the replies to the calls of an interactive transaction add up to. |
//!
//! Protobuf leaves every field optional, and the types of this crate do not. Everything from the network or
//! the disk is parsed here, once, so no other crate checks a field.
//!
//! A gRPC code alone does not say whether a call had an effect, because a proxy may return any code. So each
//! of Unanimo's refusals carries a reason, and only a reason makes an error definite:
//!
//! ```
//! use unanimo_proto::{ErrorReason, definite, reason_of, refusal};
//!
//! let refused = refusal(ErrorReason::UnknownParticipant, "bank-east has never registered");
//! assert_eq!(reason_of(&refused), Some(ErrorReason::UnknownParticipant));
//! assert!(definite(&refused));
//!
//! let from_a_proxy = tonic::Status::not_found("no route");
//! assert_eq!(from_a_proxy.code(), refused.code());
//! assert!(!definite(&from_a_proxy));
//! ```
//!
//! Connections, TLS and the batching of calls are in `unanimo-transport`.

pub mod identity;
pub mod storage;

mod call_reports;
mod call_summary;
mod codec;
mod context;
mod convert;
mod doom;
mod error;
mod metadata;
mod ticket_reports;

pub use call_reports::CallReports;
pub use context::{
    BRANCH_KEY, BadContext, BranchReport, BranchState, CALL_KEY, CONTEXT_KEY, CallWork, Context,
    JOIN_LIMIT_KEY, PATH_KEY, is_grpc,
};
pub use convert::{
    AbortMessage, CommitMessage, Inquiry, InquiryAnswer, MalformedMessage, MalformedRegistration,
    NumberedMessage, Outcome, ParticipantAnswer, ParticipantCall, ParticipantMessage, ParticipantReply,
    PrepareMessage, PrepareVote, RegisterMessage, RegistrationReceipt, answers_from_wire, answers_to_wire,
    audit_entry_to_wire, calls_from_wire, calls_to_wire, check_cluster, decode_members, encode_members,
    encode_names, error_from_wire, error_to_wire, initiator_vote_from_wire, initiator_vote_to_wire,
    known_members, malformed_answer, members_from_wire, members_to_wire, operation_branches,
    operations_to_wire, receipts_from_wire, receipts_to_wire, trace_from_wire, trace_to_wire,
    transaction_from_wire, whole_milliseconds,
};
pub use doom::Doom;
pub use error::{
    ErrorReason, definite, describe, forbidden, is_tls_required, reason_of, refusal, refused, retry_after,
    tls_required, with_retry_after,
};
pub use metadata::{add_version, forward_version, is_settled_by_operator, settled_by_operator, version_in};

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

/// The description of the nodes' HTTP and JSON interface, in OpenAPI 3.1.
pub const OPENAPI: &str = include_str!("../unanimo/v1/openapi.yaml");

/// The encoded descriptors of every `.proto` file, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/unanimo.descriptors.bin"));

/// The most spare ids in a reply to `Begin`.
pub const MAX_SPARE_IDS: u32 = 1024;
