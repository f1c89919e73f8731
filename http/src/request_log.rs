//! Logs failed requests. Each kind of failure has its own rate limit, so that an outage hides no fault of a
//! handler.

use std::time::Duration;

use unanimo_messages::BoxError;
use unanimo_sql::redact::redacted_chain;
use unanimo_trace::LogLimiter;

#[derive(Default)]
pub(crate) struct RequestLog {
    database: LogLimiter,
    faults: LogLimiter,
    timeouts: LogLimiter,
    overload: LogLimiter,
    constraints: LogLimiter,
}

impl RequestLog {
    pub(crate) fn report_database_error(&self, error: &BoxError) {
        if let Some(omitted) = self.database.admit() {
            tracing::warn!(
                error = redacted_chain(&**error),
                omitted,
                "database error in a request; the client must retry"
            );
        }
    }

    /// Logs a failure that a retry does not fix.
    pub(crate) fn report_fault(&self, event: &str, error: &BoxError) {
        if let Some(omitted) = self.faults.admit() {
            tracing::error!(error = redacted_chain(&**error), omitted, "{event}");
        }
    }

    /// Logs which constraint has refused a request, because the client is not told.
    pub(crate) fn report_constraint(&self, error: &BoxError) {
        if let Some(omitted) = self.constraints.admit() {
            tracing::warn!(
                error = redacted_chain(&**error),
                omitted,
                "request refused by a deferred constraint or trigger"
            );
        }
    }

    pub(crate) fn report_timeout(&self, time_limit: Duration) {
        if let Some(omitted) = self.timeouts.admit() {
            tracing::warn!(?time_limit, omitted, "request rolled back: the handler timed out");
        }
    }

    /// Logs a refusal at the limit that this option sets.
    pub(crate) fn report_overload(&self, option: &str) {
        if let Some(omitted) = self.overload.admit() {
            tracing::warn!(
                option,
                omitted,
                "request refused at a limit; look for slow handlers before raising it"
            );
        }
    }
}
