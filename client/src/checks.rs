//! Checks of requests and replies. The client refuses an oversized request before sending it. It never
//! accepts a reply as an answer if the reply is malformed, or is about another cluster or transaction.

use tonic::Status;
use unanimo_core::{ClusterId, Limits, TransactionId};
use unanimo_proto::{ErrorReason, operation_branches, transaction_from_wire, v1};
use unanimo_transport::{TooLarge, check_size};

use crate::CallError;

pub(crate) fn check_cluster(expected: &ClusterId, claimed: &str) -> Result<(), Status> {
    if claimed == expected.as_str() {
        return Ok(());
    }
    Err(Status::internal(format!(
        "the reply is from cluster {claimed:?} instead of {expected}"
    )))
}

pub(crate) fn check_reply(
    expected: &ClusterId,
    asked: TransactionId,
    cluster: &str,
    transaction: &str,
) -> Result<(), Status> {
    check_cluster(expected, cluster)?;
    let replied = transaction_from_wire(transaction).map_err(malformed)?;
    if replied == asked {
        return Ok(());
    }
    Err(Status::internal(format!(
        "the reply is about transaction {replied} instead of {asked}"
    )))
}

/// A malformed reply leaves the outcome unknown.
pub(crate) fn malformed(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("malformed reply: {error}"))
}

/// Refuses a request that is too large to send, with the error that a coordinator would return.
pub(crate) fn check_request(request: &v1::SubmitRequest) -> Result<(), String> {
    let Err(too_large) = check_size(request) else {
        return Ok(());
    };
    // Every request within the highest configurable limits fits into a message. This request does not, so
    // validating it against those limits names the part that is too large.
    let branches = operation_branches(request.branches.clone());
    let checked = branches.map(|branches| unanimo_core::Request::new(branches, Limits::default()));
    Err(match checked {
        Ok(Err(error)) => format!("{error}; {too_large}"),
        Ok(Ok(_)) | Err(_) => too_large.to_string(),
    })
}

pub(crate) fn too_large(error: TooLarge) -> CallError {
    CallError::Refused {
        reason: ErrorReason::Malformed,
        message: error.to_string(),
    }
}
