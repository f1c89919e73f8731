//! Loans on PostgreSQL.
//!
//! Settings are transactional here, so the reset is part of the lent transaction: it runs after the service's
//! last statement, and commits with it. The library's own last statements then have their role and schema
//! again, and behind a pooler nothing reaches other clients.

use std::time::Duration;

use super::Isolation;
use crate::database::{Connection, Step};
use crate::sql::{BoxError, Value};

/// Makes the server refuse a `COMMIT`, and roll back instead: before it commits, it runs the query of each
/// holdable cursor, and this one reads a setting that does not exist. Takes the transaction's snapshot.
pub const SET_GUARD: &str =
    "declare unanimo_guard cursor with hold for select current_setting('unanimo.commit_is_forbidden')";

/// Fails if the transaction has ended or failed.
pub const RELEASE_GUARD: &str = "close unanimo_guard";

/// Fires deferred triggers. Precedes the reset, because they need the borrower's role and settings.
pub const FIRE_TRIGGERS: &str = "set constraints all immediate";

/// Undoes what a borrower can leave in a session, but for prepared statements. Also resets the library's own
/// settings. `synchronous_commit` stays until the transaction ends, because the borrower may have raised it
/// for this commit.
const RESET: [&str; 7] = [
    "reset session authorization",
    "reset role",
    "do $$ declare level text := current_setting('synchronous_commit'); \
     begin reset all; perform set_config('synchronous_commit', level, true); end $$",
    "unlisten *",
    "close all",
    "discard temp",
    "select pg_advisory_unlock_all()",
];

const READ_ONLY_SESSION: &str = "set default_transaction_read_only = on";

/// Shows the server's own default to [`LIMITS`], until the transaction ends.
const SHOW_READ_ONLY: &str = "set local default_transaction_read_only to default";

/// The settings that the login has made in the session, such as those of a pool's hook, as a JSON object. The
/// user and the role come last, because they may not be allowed to make the others.
const READ_SETTINGS: &str = "select json_object_agg(name, setting order by name = 'role', name = 'session_authorization')::text from (\
     select name, setting from pg_settings where source = 'session' \
     and name not in ('transaction_isolation', 'transaction_read_only', 'transaction_deferrable') \
     union all select name, current_setting(name) from unnest(array['session_authorization', 'role']) name) settings";

/// The settings of each loan, for the timeout `$1`. A crash must not undo a commit that was reported, so they
/// override `synchronous_commit = off`.
macro_rules! limits {
    () => {
        "set_config('idle_in_transaction_session_timeout', $1, true), \
         set_config('statement_timeout', coalesce(nullif(current_setting('statement_timeout'), '0'), $1), true), \
         set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), $1), true), \
         set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)"
    };
}

/// Applies the limits. Also fails in a database that an administrator has made read-only, as a demoted
/// primary is: a transaction that has become read-only cannot be made writable again.
const LIMITS: &str = concat!(
    "select ",
    limits!(),
    ", case current_setting('default_transaction_read_only') when 'on' then \
     set_config('transaction_read_only', 'on', true) || set_config('transaction_read_only', 'off', true) end"
);

/// Follows [`RESET`]: applies the settings of [`READ_SETTINGS`] in `$2`, and then the limits.
const RESTORE: &str = concat!(
    "select count(set_config(key, value, false)), ",
    limits!(),
    " from json_each_text($2::json)"
);

/// The session that each borrower finds.
pub(super) struct Baseline {
    /// The result of [`READ_SETTINGS`].
    settings: String,
    /// In milliseconds.
    timeout: String,
}

impl Baseline {
    /// Sets up a new session, and reads its settings.
    pub(super) async fn new(
        sql: &mut impl Connection,
        owns_session: bool,
        timeout: Duration,
    ) -> Result<Self, BoxError> {
        if owns_session {
            sql.execute(READ_ONLY_SESSION, &[]).await?;
        }
        let rows = sql.query(READ_SETTINGS, &[]).await?;
        let settings = rows.first().and_then(|row| row.text(0));
        let baseline = Self {
            settings: settings.ok_or("the server does not report the session's settings")?,
            timeout: timeout.as_millis().max(1).to_string(),
        };
        // The server does not list custom settings, so they cannot be restored. The first borrower must not
        // see them either.
        baseline.reset(sql).await?;
        Ok(baseline)
    }

    /// Returns the row counts of `first`.
    pub(super) async fn begin(
        &self,
        sql: &mut impl Connection,
        isolation: Isolation,
        first: &[Step<'_>],
    ) -> Result<Vec<u64>, BoxError> {
        let mode = match isolation {
            Isolation::Default => "set transaction read write",
            Isolation::ReadCommitted => "set transaction isolation level read committed, read write",
        };
        let timeout = [Value::Text(&self.timeout)];
        let own: [Step<'_>; 4] = [
            (mode, &[]),
            (SHOW_READ_ONLY, &[]),
            (SET_GUARD, &[]),
            (LIMITS, &timeout),
        ];
        // Repeated for each loan, because a failed `begin` of an earlier borrower may have disabled the
        // nesting.
        sql.nest_transactions().await?;
        let rows = sql.begin_with(&[&own, first].concat()).await?;
        Ok(rows.into_iter().skip(own.len()).collect())
    }

    pub(super) async fn take_back(&self, sql: &mut impl Connection, is_lent: bool) -> Result<(), BoxError> {
        match is_lent {
            true => self.restore(sql, &[RELEASE_GUARD, FIRE_TRIGGERS]).await,
            false => sql.execute_all(&[(RELEASE_GUARD, &[])]).await,
        }
    }

    /// Resets the session outside of a loan. A rollback does not suffice: locks of the session survive it,
    /// and so do settings that a borrower has made after a rollback of its own.
    pub(super) async fn reset(&self, sql: &mut impl Connection) -> Result<(), BoxError> {
        sql.begin().await?;
        self.restore(sql, &[]).await?;
        sql.commit().await
    }

    async fn restore(&self, sql: &mut impl Connection, before: &[&'static str]) -> Result<(), BoxError> {
        let values = [Value::Text(&self.timeout), Value::Text(&self.settings)];
        let plain = before.iter().chain(&RESET).map(|statement| (*statement, &[][..]));
        let steps: Vec<Step<'_>> = plain.chain([(RESTORE, &values[..])]).collect();
        sql.execute_all(&steps).await
    }
}
