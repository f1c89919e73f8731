//! Settings of the server for the sessions that run branches.

use std::time::Duration;

use unanimo_sql::postgres::quoting::literal;
use unanimo_sql::postgres::target::CLIENT_CHECK;

/// Selects whether the server knows the setting `transaction_timeout`.
pub(super) const HAS_TRANSACTION_TIMEOUT: &str =
    "select current_setting('transaction_timeout', true) is not null";

/// The settings of a session that runs a service's SQL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionSettings {
    /// Timeout of a statement's wait for a lock.
    pub(crate) lock_timeout: Duration,
    /// Timeout of an idle SQL transaction.
    pub(crate) idle_timeout: Duration,
    /// Whether the server checks during a statement that its client is still connected. Without this check,
    /// if a process crashes while its statement waits for a lock, the session keeps holding the branch's
    /// advisory lock.
    pub(crate) checks_client: bool,
    /// Whether the user's `statement_timeout` applies. If it interrupted a commit that waits for a
    /// synchronous standby, the server would report success.
    pub(crate) keeps_statement_timeout: bool,
}

impl SessionSettings {
    /// The statements that set these timeouts, and the session's `application_name`.
    ///
    /// A session is read-only by default, so that nothing commits after the service has ended its
    /// transaction. That is impossible behind a pooler, which sends such statements to any session.
    pub(crate) fn to_sql(self, scope: Scope, application: &str) -> String {
        let (common, lift) = (
            self.for_all_versions(scope, application),
            lift_transaction_timeout(scope),
        );
        format!("{common}; {lift}")
    }

    /// Like [`to_sql`](Self::to_sql) for a session whose answer to [`HAS_TRANSACTION_TIMEOUT`] is known. It
    /// needs no query, whose plan would cost more than all the other statements.
    pub(super) fn to_commands(self, application: &str, has_transaction_timeout: bool) -> String {
        let common = self.for_all_versions(Scope::Session, application);
        match has_transaction_timeout {
            true => common + "; set transaction_timeout = 0",
            false => common,
        }
    }

    fn for_all_versions(self, scope: Scope, application: &str) -> String {
        let set = scope.command();
        let (name, value) = CLIENT_CHECK;
        let mut more = String::new();
        if self.checks_client {
            more += &format!("; {set} {name} = {value}");
        }
        if !self.keeps_statement_timeout {
            more += &format!("; {set} statement_timeout = 0");
        }
        if let Scope::Session = scope {
            more += "; set default_transaction_read_only = on";
        }
        format!(
            "{set} lock_timeout = {}; {set} idle_in_transaction_session_timeout = {}; {set} application_name = {}{more}",
            milliseconds(self.lock_timeout),
            milliseconds(self.idle_timeout),
            literal(application),
        )
    }
}

/// Disables the `transaction_timeout` of PostgreSQL 17 and later, and returns no row. The library has its own
/// timeouts, and the server's would end every retry of a decision that takes longer.
pub(crate) fn lift_transaction_timeout(scope: Scope) -> String {
    let (name, is_local) = ("transaction_timeout", matches!(scope, Scope::Transaction));
    format!(
        "select where case when current_setting('{name}', true) <> '0' then set_config('{name}', '0', {is_local}) is null end"
    )
}

/// A timeout in milliseconds. At least 1, because zero would disable it.
fn milliseconds(timeout: Duration) -> u128 {
    timeout.as_millis().clamp(1, i32::MAX as u128)
}

/// The lifetime of a setting at the server.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    /// For all transactions of a connection.
    Session,
    /// For one transaction, as behind a pooler, which may run the next one in another session.
    Transaction,
}

impl Scope {
    /// The SQL command that changes a setting for this lifetime.
    pub(crate) fn command(self) -> &'static str {
        match self {
            Self::Session => "set",
            Self::Transaction => "set local",
        }
    }
}
