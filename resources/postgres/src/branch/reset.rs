//! Restores a session after a service's SQL, so that every borrower starts from the same session.
//!
//! A `set` without `local`, a role or a temporary table outlives its transaction, and would pass from one
//! tenant to the next. The reset usually runs inside the transaction, before the library's own statements:
//! they need their own role and `search_path`, and a pooler gives the session to another client as soon as
//! the transaction ends. There it has to carry some settings across `reset all`, which takes a block of
//! PL/pgSQL that the server compiles each time. A direct connection that prepares its transaction avoids
//! that: it resets the settings [afterwards](Reset::after_prepare), in the same request.
//!
//! Unlike that of a [`Loan`](unanimo_sql::loan::Loan), this reset is text without parameters, which shares a
//! round trip with `PREPARE TRANSACTION`, and it avoids what the server cannot prepare.

use unanimo_sql::loan::postgres::FIRE_TRIGGERS;
use unanimo_sql::postgres::quoting::{identifier, literal};

use super::commit_guard;
use super::settings::{Scope, SessionSettings};
use crate::marks::SETTING;

/// Selects the SQL that restores what a pooler has set in this session: its `connect_query`, and the client's
/// encoding and time zone. `pg_settings` lists neither the role nor settings that only an application
/// defines.
pub(super) const READ_POOLER_SETTINGS: &str = "select format('select where concat(%s) is null', \
     string_agg(format('set_config(%L, %L, false)', name, setting), ', ')) \
     from (select name, setting from pg_settings where source = 'session' and \
     name not in ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable') \
     union all select 'role', current_setting('role')) kept";

/// Undoes [`FIRE_TRIGGERS`]. No statement returns constraints to their initial modes, so those that begin as
/// immediate are named.
const RESTORE_CONSTRAINTS: &str = "set constraints all deferred; do $$ declare names text := (\
     select string_agg(format('%s.%I', connamespace::regnamespace, conname), ', ') from pg_constraint \
     where condeferrable and not condeferred and has_schema_privilege(connamespace, 'usage')); \
     begin if names is not null then execute 'set constraints ' || names || ' immediate'; end if; end $$";

/// `reset all` covers neither.
const RESET_ROLE: &str = "reset session authorization; reset role";

/// Removes what only an ordinary commit would keep. `PREPARE TRANSACTION` refuses a transaction that has made
/// either.
const DISCARD: &str = "discard temp; unlisten *";

/// An expression that releases the advisory locks of the session, which even a rollback keeps. It is not null.
pub(super) const UNLOCK: &str = "pg_advisory_unlock_all()";

/// The statements that reset one session. None of them returns a row.
pub(crate) struct Reset {
    /// Returns to the user's own role, or the configured one.
    role: String,
    /// Follows `reset all`, and sets what the session had before the loan.
    session: String,
    /// Sets what the loan had, if the session does not have it.
    loan: String,
}

impl Reset {
    /// For a session that belongs to its connection. `session` makes its settings.
    pub(super) fn direct(session: String, role: Option<&str>) -> Self {
        Self {
            role: role.map_or(RESET_ROLE.to_owned(), |role| {
                format!("{RESET_ROLE}; set role {}", identifier(role))
            }),
            session,
            loan: String::new(),
        }
    }

    /// For a pooler's session. `session` is the result of [`READ_POOLER_SETTINGS`].
    pub(super) fn pooled(settings: SessionSettings, application: &str, session: String) -> Self {
        Self {
            role: RESET_ROLE.to_owned(),
            session,
            loan: settings.to_sql(Scope::Transaction, application),
        }
    }

    /// Follows the service's last statement. Releases the [`commit_guard`], and resets only the role.
    pub(super) fn take_back(&self) -> String {
        format!("{FIRE_TRIGGERS}; {}; {}", commit_guard::RELEASE, self.role)
    }

    /// Completes [`take_back`](Self::take_back) on a direct connection, after `PREPARE TRANSACTION`. The
    /// statement between them has to [`UNLOCK`], and must not depend on the `search_path`.
    pub(super) fn after_prepare(&self) -> String {
        format!("reset all; {}", self.session)
    }

    /// The whole reset after the service's last statement, in a transaction that can still be prepared.
    ///
    /// Three settings stay until the end of the transaction. The library's statements read the first two to
    /// detect a service that has ended its transaction or renamed its session, and the service may have
    /// raised the third. The block has few expressions, because the server plans each of them.
    pub(crate) fn before_prepare(&self) -> String {
        let restore = literal(&format!("{}; {}", self.session, self.loan));
        let block = format!(
            "declare kept text[] := array[current_setting('{SETTING}', true), current_setting('application_name'), \
             current_setting('synchronous_commit')]; \
             begin reset all; execute {restore}; kept := array[set_config('{SETTING}', kept[1], true), \
             set_config('application_name', kept[2], true), set_config('synchronous_commit', kept[3], true), \
             {UNLOCK}::text]; end"
        );
        format!("{}; do {}", self.take_back(), literal(&block))
    }

    /// Like [`before_prepare`](Self::before_prepare), for an ordinary commit.
    pub(crate) fn before_commit(&self) -> String {
        format!("{}; {DISCARD}", self.before_prepare())
    }

    /// Separates two methods of the service that share a transaction, as if the first had committed.
    pub(crate) fn between_methods(&self) -> String {
        format!(
            "{}; {RESTORE_CONSTRAINTS}; {}",
            self.before_commit(),
            commit_guard::SET
        )
    }

    /// Rolls back. That undoes settings, but not those that the service has made after it has ended its
    /// transaction.
    pub(crate) fn rollback(&self) -> String {
        let Self { role, session, .. } = self;
        format!(
            "rollback; {}; {role}; reset all; {session}; unlisten *; select where {UNLOCK} is null",
            commit_guard::RELEASE
        )
    }
}
