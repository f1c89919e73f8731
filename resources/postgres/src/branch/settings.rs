//! Settings of the server for the sessions that run branches.

use std::time::Duration;

use crate::connections::target::CLIENT_CHECK;
use crate::names::literal;
use crate::scope::Scope;

/// The timeouts of a session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionSettings {
    /// Timeout of a statement's wait for a lock.
    pub(crate) lock_timeout: Duration,
    /// Timeout of an idle SQL transaction.
    pub(crate) idle_timeout: Duration,
    /// Whether the server checks during a statement that its client is still connected. Without this check, if a process crashes while its
    /// statement waits for a lock, the session keeps holding the branch's advisory lock.
    pub(crate) checks_client: bool,
}

impl SessionSettings {
    /// The statements that set these timeouts, and the session's `application_name`.
    pub(crate) fn to_sql(self, scope: Scope, application: &str) -> String {
        let set = scope.command();
        let (name, value) = CLIENT_CHECK;
        let check = match self.checks_client {
            true => format!("; {set} {name} = {value}"),
            false => String::new(),
        };
        format!(
            "{set} lock_timeout = {}; {set} idle_in_transaction_session_timeout = {}; {set} application_name = {}{check}",
            milliseconds(self.lock_timeout),
            milliseconds(self.idle_timeout),
            literal(application),
        )
    }
}

/// A timeout in milliseconds. At least 1, because zero would disable it.
fn milliseconds(timeout: Duration) -> u128 {
    timeout.as_millis().clamp(1, i32::MAX as u128)
}
