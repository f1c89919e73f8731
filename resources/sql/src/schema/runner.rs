//! Applies the migrations that a database lacks, while other processes serve or start.

use std::time::Duration;

use tokio::time::sleep;

use super::error::TableError;
use super::plan::{Plan, Step, StepKind};
use crate::sql::{BoxError, Dialect, Sql};

/// How often a change to an existing table tries to get its lock. In the pauses the table serves other
/// sessions.
const ATTEMPTS: usize = 30;
const PAUSE: Duration = Duration::from_secs(1);

/// Ends the caller's transaction, as DDL would, and enables autocommit: without it a serializable session
/// locks the rows that a probe reads.
const MARIADB_ENTER: [&str; 2] = [
    "commit and no chain no release",
    "set @unanimo_old_autocommit = @@autocommit, @unanimo_old_table_wait = @@lock_wait_timeout, \
     @unanimo_old_row_wait = @@innodb_lock_wait_timeout, autocommit = 1",
];

const MARIADB_LEAVE: &str = "set autocommit = @unanimo_old_autocommit, lock_wait_timeout = @unanimo_old_table_wait, \
     innodb_lock_wait_timeout = @unanimo_old_row_wait";

/// Serialises the processes that migrate one database: on MySQL they would deadlock, even with `if not
/// exists`.
const MARIADB_LOCK: &str = "do get_lock(concat('unanimo_tables/', crc32(database())), 60)";
const MARIADB_UNLOCK: &str = "do release_lock(concat('unanimo_tables/', crc32(database())))";

pub(super) async fn run(sql: &mut impl Sql, plan: &'static Plan) -> Result<(), TableError> {
    enter(sql).await?;
    let migrated = migrate(sql, plan).await;
    let left = leave(sql).await;
    migrated?;
    Ok(left?)
}

pub(super) async fn run_deferred(
    sql: &mut impl Sql,
    plan: &'static Plan,
) -> Result<Option<String>, BoxError> {
    enter(sql).await?;
    let missing = try_deferrable(sql, plan).await;
    let left = leave(sql).await;
    let missing = missing?;
    left.map(|()| missing)
}

/// Prepares the session for probes and DDL, until [`leave`].
pub(super) async fn enter(sql: &mut impl Sql) -> Result<(), BoxError> {
    if sql.dialect() == Dialect::MariaDb {
        for statement in MARIADB_ENTER {
            sql.execute(statement, &[]).await?;
        }
    }
    Ok(())
}

/// Restores the caller's settings.
pub(super) async fn leave(sql: &mut impl Sql) -> Result<(), BoxError> {
    if sql.dialect() == Dialect::MariaDb {
        sql.execute(MARIADB_LEAVE, &[]).await?;
    }
    Ok(())
}

pub(super) async fn is_applied(sql: &mut impl Sql, step: &'static Step) -> Result<bool, BoxError> {
    Ok(sql.execute(&step.is_applied, &[]).await? > 0)
}

async fn migrate(sql: &mut impl Sql, plan: &'static Plan) -> Result<(), TableError> {
    plan.versions.check(sql).await?;
    for step in &plan.steps {
        if !is_deferrable(step) {
            apply(sql, step).await?;
        }
    }
    if try_deferrable(sql, plan).await?.is_none() {
        plan.versions.record(sql).await?;
    }
    Ok(())
}

fn is_deferrable(step: &Step) -> bool {
    matches!(step.kind, StepKind::Deferrable { .. })
}

/// Tries each missing step that may be deferred once. Returns the SQL of those that are still missing.
async fn try_deferrable(sql: &mut impl Sql, plan: &'static Plan) -> Result<Option<String>, BoxError> {
    let mut missing = Vec::new();
    for step in &plan.steps {
        if !is_deferrable(step) || is_applied(sql, step).await? {
            continue;
        }
        // If the connection is lost, the next statement fails.
        if let Err(error) = execute_alone(sql, &step.apply).await {
            tracing::debug!(table = step.table, %error, "migration deferred");
        }
        if !is_applied(sql, step).await? {
            missing.extend_from_slice(&step.script);
        }
    }
    Ok((!missing.is_empty()).then(|| missing.join(";\n") + ";"))
}

/// Skips a step that the database has, because even `create table if not exists` needs the privilege to
/// create tables.
async fn apply(sql: &mut impl Sql, step: &'static Step) -> Result<(), TableError> {
    let table = step.table;
    if is_applied(sql, step).await? {
        return Ok(());
    }
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            tracing::info!(table, "migration waits for the transactions that use its table");
            sleep(PAUSE).await;
        }
        execute_alone(sql, &step.apply).await?;
        if matches!(step.kind, StepKind::Create(_)) || is_applied(sql, step).await? {
            return Ok(());
        }
    }
    Err(TableError::InUse { table })
}

/// Runs statements while no other process migrates. Those for PostgreSQL take their lock themselves.
async fn execute_alone(sql: &mut impl Sql, statements: &'static [String]) -> Result<(), BoxError> {
    let needs_lock = sql.dialect() == Dialect::MariaDb;
    if needs_lock {
        sql.execute(MARIADB_LOCK, &[]).await?;
    }
    let mut result = Ok(0);
    for statement in statements {
        result = sql.execute(statement, &[]).await;
        if result.is_err() {
            break;
        }
    }
    if needs_lock {
        result = result.and(sql.execute(MARIADB_UNLOCK, &[]).await);
    }
    result.map(drop)
}
