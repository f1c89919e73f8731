//! Logs the SQL errors that an operator has to fix. In an operation they cause a No, whose reason reaches
//! only the initiator.

use unanimo_trace::FailureLog;

use crate::TransactionId;

static FAULTS: FailureLog = FailureLog::new();

/// Logs an error such as a missing column, a revoked privilege or a full disk, with a rate limit for the
/// process.
pub fn log_sql_fault(transaction: TransactionId, error: &str, code: &str) {
    if let Some(omitted) = FAULTS.admit() {
        tracing::warn!(%transaction, error, code, omitted, "statement failed; check the service's SQL and privileges, and the server");
    }
}
