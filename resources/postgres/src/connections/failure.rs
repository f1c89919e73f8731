//! Classifies the errors of the server: whether a retry may succeed, and whether the connection can be used
//! again.

use std::error::Error;

use tokio_postgres::error::SqlState;
use unanimo_core::{Reason, causes};
use unanimo_participant::database::{find_reason, log_sql_fault};
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::{Cause, Driver};
use unanimo_sql::postgres::error_codes::TRANSACTION_TIMEOUTS;
use unanimo_sql::redact::{postgres_message, redacted_chain};

pub(crate) const ENDED: &str = "the operation ended its SQL transaction itself (COMMIT or ROLLBACK), made it read-only, or changed \
                                application_name";

/// Why an operation or a statement failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The branch votes No, for this reason.
    No(Reason),
    /// The service has ended its SQL transaction, so its changes may be committed.
    Ended,
    /// The row that stores a promise was removed by hand.
    Lost(String),
    /// The connection or the server failed.
    Unavailable(BoxError),
}

impl Failure {
    /// Converts an error of a service's operation or of its driver. The driver's error may be anywhere in the
    /// chain of causes.
    pub(crate) fn of<D: Driver>(error: BoxError) -> Self {
        let found = causes(&*error).find_map(D::cause);
        match found {
            Some(Cause::Connection) => Self::Unavailable(error),
            Some(Cause::Server { code, message, .. }) => {
                // Omits the error's details, which may contain data of other customers.
                let (message, suffix) = (postgres_message(&code, message), format!(" ({code})"));
                let text = format!("{}{suffix}", message.trim_end_matches(&suffix));
                Self::No(match classify(&code) {
                    ErrorClass::Unavailable if has_wrong_parameters::<D>(&*error) => Reason::failed(text),
                    ErrorClass::Unavailable => return Self::Unavailable(error),
                    // A missing partition has the code of a check constraint.
                    ErrorClass::Violation
                        if is_raised_by::<D>(&*error, "ExecFindPartition", &SqlState::CHECK_VIOLATION) =>
                    {
                        Reason::failed(text)
                    }
                    ErrorClass::Violation => Reason::new(unanimo_core::Cause::Refused, text),
                    ErrorClass::Raised => text.into(),
                    ErrorClass::Failed if !is_stale::<D>(&*error) && !has_no_slots::<D>(&*error) => {
                        Reason::failed(text)
                    }
                    ErrorClass::Busy | ErrorClass::Failed => Reason::busy(text),
                })
            }
            None => find_reason(&*error).map_or_else(|| Self::defect(redacted_chain(&*error)), Self::No),
        }
    }

    /// A No because of a defect in the service or its database.
    pub(crate) fn defect(text: impl Into<String>) -> Self {
        Self::No(Reason::failed(text))
    }

    /// The reason of a No. Returns an error if the server may still have locks or changes of the branch.
    pub(crate) fn into_reason(self) -> Result<Reason, ResourceError> {
        match self {
            Self::No(reason) => Ok(reason),
            Self::Ended => Ok(Reason::failed(ENDED)),
            Self::Lost(text) => Ok(Reason::failed(text)),
            Self::Unavailable(error) => Err(ResourceError::unavailable(error)),
        }
    }
}

impl From<Failure> for ResourceError {
    fn from(failure: Failure) -> Self {
        match failure {
            // A refusal is not a valid result of a commit or an abort, so it is reported as unavailable, and
            // the participant retries.
            Failure::No(reason) => Self::unavailable(reason),
            Failure::Ended => Self::unavailable(ENDED),
            Failure::Lost(reason) => Self::promise_lost(reason),
            Failure::Unavailable(error) => Self::unavailable(error),
        }
    }
}

enum ErrorClass {
    /// The data violates a constraint, which is a rule of the service.
    Violation,
    /// `RAISE EXCEPTION`, which is how a trigger or a function says `Vote::no`.
    Raised,
    /// A defect, such as a missing column.
    Failed,
    /// A retry may succeed: another transaction has a lock, or the server lacks a resource.
    Busy,
    /// The connection must not be used again.
    Unavailable,
}

fn classify(code: &str) -> ErrorClass {
    match code {
        // Lock timeout, deadlock, serialisation failure, statement timeout, an object in use.
        "55P03" | "40P01" | "40001" | "57014" | "55006" => ErrorClass::Busy,
        // A resource is exhausted: connections, slots for prepared transactions, memory or disk space.
        code if code.starts_with("53") => ErrorClass::Busy,
        code if TRANSACTION_TIMEOUTS.contains(&code) => ErrorClass::Unavailable,
        // The server is starting or shutting down, the connection is lost, or the server has become a
        // standby.
        "25006" => ErrorClass::Unavailable,
        code if code.starts_with("57P") || code.starts_with("08") => ErrorClass::Unavailable,
        // A null in a required column, as after a migration that the code does not know yet.
        "23502" => ErrorClass::Failed,
        // Constraints, and the check option of a view.
        code if code.starts_with("23") || code.starts_with("44") => ErrorClass::Violation,
        "P0001" => ErrorClass::Raised,
        _ => ErrorClass::Failed,
    }
}

/// Logs an error unless it is routine, as constraint violations and lock conflicts are.
pub(crate) fn log_if_fault<D: Driver>(transaction: TransactionId, error: &BoxError) {
    // Syntax or privileges, exhausted resources, IO errors, internal errors.
    const CLASSES: [&str; 4] = ["42", "53", "58", "XX"];
    if let Some(Cause::Server { code, message, .. }) = causes(&**error).find_map(D::cause)
        && (CLASSES.iter().any(|class| code.starts_with(class))
            || has_wrong_parameters::<D>(&**error)
            || has_no_slots::<D>(&**error))
    {
        log_sql_fault(transaction, message, &code);
    }
}

/// Whether a statement has too few or too many parameters, which sqlx does not check. A pooler reports lost
/// connections with the same code.
fn has_wrong_parameters<D: Driver>(error: &(dyn Error + 'static)) -> bool {
    is_raised_by::<D>(error, "exec_bind_message", &SqlState::PROTOCOL_VIOLATION)
}

/// Whether `max_prepared_transactions` is zero. The start check rules that out, but the server may restart
/// with another value.
fn has_no_slots<D: Driver>(error: &(dyn Error + 'static)) -> bool {
    is_raised_by::<D>(
        error,
        "MarkAsPreparing",
        &SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
    )
}

/// Whether this routine of the server has reported the error, with this code.
fn is_raised_by<D: Driver>(error: &(dyn Error + 'static), routine: &str, state: &SqlState) -> bool {
    causes(error).any(|one| {
        D::routine(one) == Some(routine)
            && matches!(D::cause(one), Some(Cause::Server { code, .. }) if code == state.code())
    })
}

/// Whether a migration has changed the result of a cached statement: "cached plan must not change result
/// type". A retry succeeds on a new connection.
pub(crate) fn is_stale<D: Driver>(error: &(dyn Error + 'static)) -> bool {
    causes(error).any(|one| D::routine(one) == Some("RevalidateCachedQuery"))
}

/// Whether the error may come from a cached statement whose parameter type a migration has replaced. Faulty
/// SQL causes the same errors.
pub(crate) fn is_type_mismatch<D: Driver>(error: &(dyn Error + 'static)) -> bool {
    // No such assignment, cast, or operator; "cache lookup failed for type".
    const CODES: [&str; 4] = ["42804", "42846", "42883", "XX000"];
    matches!(causes(error).find_map(D::cause), Some(Cause::Server { code, .. }) if CODES.contains(&&*code))
}
