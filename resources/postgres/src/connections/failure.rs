//! Classifies the errors of the server: whether a retry may succeed, and whether the connection can be used
//! again.

use std::error::Error;

use tokio_postgres::error::SqlState;
use unanimo_core::{BUSY, causes};
use unanimo_participant::database::log_sql_fault;
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::{Cause, Driver};
use unanimo_sql::postgres::error_codes::TRANSACTION_TIMEOUTS;
use unanimo_sql::redact::{postgres_message, redacted_chain};

/// Why an operation or a statement failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// Refused, with the reason for the initiator.
    Refused(String),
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
                match classify(&code) {
                    ErrorClass::Unavailable if has_wrong_parameters::<D>(&*error) => Self::Refused(text),
                    ErrorClass::Unavailable => Self::Unavailable(error),
                    ErrorClass::Refused if !is_stale::<D>(&*error) && !has_no_slots::<D>(&*error) => {
                        Self::Refused(text)
                    }
                    ErrorClass::Busy | ErrorClass::Refused => Self::Refused(format!("{BUSY} {text}")),
                }
            }
            None => Self::Refused(redacted_chain(&*error)),
        }
    }

    /// The reason of a No. Returns an error if the server may still have locks or changes of the branch.
    pub(crate) fn into_reason(self) -> Result<String, ResourceError> {
        match self {
            Self::Refused(reason) | Self::Lost(reason) => Ok(reason),
            Self::Unavailable(error) => Err(ResourceError::unavailable(error)),
        }
    }
}

impl From<Failure> for ResourceError {
    fn from(failure: Failure) -> Self {
        match failure {
            // A refusal is not a valid result of a commit or an abort, so it is reported as unavailable, and
            // the participant retries.
            Failure::Refused(reason) => Self::unavailable(reason),
            Failure::Lost(reason) => Self::promise_lost(reason),
            Failure::Unavailable(error) => Self::unavailable(error),
        }
    }
}

enum ErrorClass {
    /// A final refusal.
    Refused,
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
        _ => ErrorClass::Refused,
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
