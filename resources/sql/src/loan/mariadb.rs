//! Loans on MariaDB and MySQL.
//!
//! Settings, user variables, temporary tables and named locks survive a transaction here, and no statement
//! undoes all of them. So after each loan the driver [resets the session](Connection::reset_session). A
//! connection whose driver cannot do that is closed.

use std::collections::HashSet;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;

use super::Isolation;
use crate::database::{Connection, Step};
use crate::sql::BoxError;

/// Sets the guard: a savepoint, which vanishes when its transaction ends.
pub const SET_GUARD: &str = "savepoint unanimo_guard";

/// Fails if the transaction has ended.
pub const RELEASE_GUARD: &str = "release savepoint unanimo_guard";

/// Makes writes fail outside of a transaction that [`BEGIN`] has begun.
pub const READ_ONLY_SESSION: &str = "set session transaction read only";

/// Begins a transaction that may write, in a read-only session.
pub const BEGIN: &str = "start transaction read write";

/// Reads the statements that select the session's present role and database. MySQL reports its roles quoted,
/// MariaDB does not. A server that runs with `skip-grant-tables` has no roles, and refuses to set one.
pub const READ_IDENTITY: &str = "select if(current_user() in ('@', 'skip-grants user@skip-grants host'), 'do 0', concat('set role ', \
     /*M! if(current_role() is null, 'none', concat('`', replace(current_role(), '`', '``'), '`')) */ \
     /*!80000 current_role() */)), \
     concat('use `', replace(database(), '`', '``'), '`')";

/// The session that each borrower finds.
pub(super) struct Baseline {
    /// Sets the timeouts and the isolation level.
    settings: &'static str,
    /// The statements that [`READ_IDENTITY`] has returned.
    identity: [&'static str; 2],
    can_reset: bool,
}

impl Baseline {
    /// Sets up a new session.
    pub(super) async fn new(sql: &mut impl Connection, timeout: Duration) -> Result<Self, BoxError> {
        // The first borrower finds the same session as the later ones.
        let can_reset = sql.reset_session().await?;
        let rows = sql.query(READ_IDENTITY, &[]).await?;
        let [Some(role), Some(database)] = [0, 1].map(|column| rows.first()?.text(column)) else {
            return Err("the connection has no database: name one in its connection string".into());
        };
        let baseline = Self {
            settings: intern(settings(timeout)),
            identity: [role, database].map(intern),
            can_reset,
        };
        baseline.set_up(sql, &[]).await?;
        Ok(baseline)
    }

    pub(super) async fn take_back(&self, sql: &mut impl Connection, is_lent: bool) -> Result<(), BoxError> {
        let [role, database] = self.identity;
        let steps: [Step<'_>; 3] = [(RELEASE_GUARD, &[]), (role, &[]), (database, &[])];
        sql.execute_all(if is_lent { &steps } else { &steps[..1] }).await
    }

    pub(super) async fn reset(&self, sql: &mut impl Connection) -> Result<(), BoxError> {
        if !self.can_reset || !sql.reset_session().await? {
            return Err("the driver cannot reset a session".into());
        }
        // The server's reset keeps the role and the database.
        self.set_up(sql, &self.identity).await
    }

    async fn set_up(&self, sql: &mut impl Connection, before: &[&'static str]) -> Result<(), BoxError> {
        let statements = before.iter().copied().chain([self.settings, READ_ONLY_SESSION]);
        let steps: Vec<Step<'_>> = statements.map(|statement| (statement, &[][..])).collect();
        sql.execute_all(&steps).await
    }
}

pub(super) async fn begin(
    sql: &mut impl Connection,
    isolation: Isolation,
    first: &[Step<'_>],
) -> Result<(), BoxError> {
    let own: [Step<'_>; 3] = [
        ("set transaction isolation level read committed", &[]),
        (BEGIN, &[]),
        (SET_GUARD, &[]),
    ];
    let own = &own[usize::from(isolation == Isolation::Default)..];
    sql.execute_all(&[own, first].concat()).await
}

/// Sets the timeouts, and rules out dirty reads, which would see the library's rows before their commit.
/// MySQL has no timeout for idle transactions, so it closes any idle connection, and it limits only the time
/// of queries.
fn settings(timeout: Duration) -> String {
    let (seconds, milliseconds) = (timeout.as_secs_f64().ceil().max(1.0), timeout.as_millis().max(1));
    format!(
        "set /*M! tx_isolation = replace(@@tx_isolation, 'UNCOMMITTED', 'COMMITTED'), idle_transaction_timeout = {seconds}, \
         max_statement_time = if(@@max_statement_time = 0, {seconds}, @@max_statement_time) */ \
         /*!80000 transaction_isolation = replace(@@transaction_isolation, 'UNCOMMITTED', 'COMMITTED'), wait_timeout = {seconds}, \
         max_execution_time = cast(if(@@max_execution_time = 0, {milliseconds}, @@max_execution_time) as unsigned) */"
    )
}

/// Drivers take static statements. A process has only a few different ones of these, so each is kept for
/// good.
fn intern(statement: String) -> &'static str {
    static STATEMENTS: LazyLock<Mutex<HashSet<&'static str>>> = LazyLock::new(Mutex::default);
    let mut statements = STATEMENTS.lock();
    statements.get(statement.as_str()).copied().unwrap_or_else(|| {
        let statement: &'static str = statement.leak();
        statements.insert(statement);
        statement
    })
}
