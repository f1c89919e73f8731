//! Checks requests before they are sent, and turns replies into answers. The client refuses an oversized
//! request itself. It never accepts a reply that is malformed, or is about another cluster or transaction.

use tonic::Status;
use unanimo_core::{ClusterId, Decision, Limits, Members, Results, TransactionId};
use unanimo_proto::{ErrorReason, Outcome, operation_branches, transaction_from_wire, v1};
use unanimo_transport::{TooLarge, check_size};

use crate::CallError;

/// The outcome of a transaction, and where its effects can be read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// The transaction. Under an idempotency key, it is the one to which the key is bound.
    pub transaction: TransactionId,
    /// The final outcome.
    pub decision: Decision,
    /// After a commit, the result of each member that gave one.
    pub results: Results,
    /// The members that may not have applied the commit yet, so that a read there may miss it. Usually empty:
    /// it names members that have not reported within a second. They apply the commit when they are back, and
    /// hold its locks until then.
    ///
    /// After an [early answer](crate::AnswerWhen::Decided) it names all members, and after an abort none.
    pub unapplied: Members,
}

impl Answer {
    /// Reads the outcome in a reply. `members` returns all members of the transaction.
    pub(crate) fn from_wire(
        transaction: TransactionId,
        outcome: Option<v1::Outcome>,
        members: impl FnOnce() -> Members,
    ) -> Result<Self, Status> {
        let reported = outcome.as_ref().map_or(Ok(None), v1::Outcome::unapplied);
        let results = outcome.as_ref().map_or(Ok(Results::new()), v1::Outcome::results);
        let Outcome(decision) = Outcome::try_from(outcome).map_err(malformed)?;
        let unapplied = match decision {
            Decision::Commit => reported.map_err(malformed)?.unwrap_or_else(members),
            Decision::Abort(_) => Members::new(),
        };
        Ok(Self {
            transaction,
            decision,
            results: results.map_err(malformed)?,
            unapplied,
        })
    }
}

pub(crate) fn members_of(request: &v1::SubmitRequest) -> Members {
    let branches = request.branches.iter();
    branches
        .filter_map(|branch| branch.participant.parse().ok())
        .collect()
}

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
