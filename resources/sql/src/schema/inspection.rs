//! Checks the library's tables, and writes the SQL with which an administrator mends them.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;
use unanimo_values::error_chain;

use super::catalog::{Catalog, Table, is_denied, read_session, read_tables};
use super::error::TableError;
use super::plan::{ALL_PRIVILEGES, Demands, Plan, Step, StepKind};
use super::{Schema, runner, versions};
use crate::check::is_accepted;
use crate::sql::{BoxError, Dialect};

/// How long a start waits for its tables before it says so.
const SILENT_WAIT: Duration = Duration::from_secs(5);

/// Checks that these groups of tables are up to date and fit for use. Changes nothing. On MariaDB this
/// commits an open transaction.
///
/// # Errors
///
/// See [`TableError`].
pub async fn check(sql: &mut impl Catalog, groups: &[&'static Schema]) -> Result<(), TableError> {
    let findings = inspect(sql, groups).await?;
    refuse(sql, findings, None).await
}

/// As [`check`], but only for the tables that exist, because a statement on a missing one fails by itself.
/// Returns whether all exist.
pub(crate) async fn check_existing(
    sql: &mut impl Catalog,
    groups: &[&'static Schema],
) -> Result<bool, TableError> {
    let mut findings = inspect(sql, groups).await?;
    let is_complete = findings.is_empty();
    findings.retain(|finding| finding.schema.is_some());
    refuse(sql, findings, None).await.map(|()| is_complete)
}

/// Migrates and checks the `needed` groups of tables. If an administrator has to act, the error also has the
/// SQL for the groups that may be needed `later`, so that once is enough.
///
/// # Errors
///
/// See [`TableError`].
pub async fn prepare(
    sql: &mut impl Catalog,
    needed: &[&'static Schema],
    later: &[&'static Schema],
) -> Result<(), TableError> {
    let mut preparing = pin!(migrate_and_check(sql, needed, later));
    if let Ok(prepared) = timeout(SILENT_WAIT, &mut preparing).await {
        return prepared;
    }
    tracing::warn!(
        groups = ?needed,
        "start waits for the tables of Unanimo: the server is slow, or another session locks them, as DDL, `lock table` \
         and some backups do. See the server's list of sessions"
    );
    preparing.await
}

async fn migrate_and_check(
    sql: &mut impl Catalog,
    needed: &[&'static Schema],
    later: &[&'static Schema],
) -> Result<(), TableError> {
    let mut findings = inspect(sql, needed).await?;
    let mut denial = None;
    // A role that may not use the existing tables creates no others: they would belong to this role, which
    // may be the wrong one.
    if findings.iter().all(|finding| finding.fault == Fault::Missing) {
        if findings.is_empty() || !read_session(sql).await?.schema.is_empty() {
            denial = migrate(sql, needed).await?;
        }
        if !findings.is_empty() {
            findings = inspect(sql, needed).await?;
        }
    }
    if !findings.is_empty() {
        let others = inspect(sql, later).await?.into_iter();
        findings.extend(others.filter(|finding| !finding.fault.needs_handwork()));
    }
    refuse(sql, findings, denial).await
}

/// Migrates the groups, until the server denies a step. Returns that denial.
async fn migrate(sql: &mut impl Catalog, groups: &[&'static Schema]) -> Result<Option<BoxError>, TableError> {
    for group in groups {
        match runner::run(sql, group.plan(sql.dialect())).await {
            Ok(()) => {}
            Err(TableError::Query(error)) if is_denied(&error) => return Ok(Some(error)),
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// What is wrong with the table of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The step is not applied.
    Missing,
    Privileges,
    /// Row-level security has no policy, so queries silently find no rows. Policies are the owner's
    /// responsibility.
    Hidden,
    /// Rows are deleted by `ctid`, which is unique within one partition only; a key or a sequence may not
    /// span the partitions either.
    Partitioned,
    Keyless,
    /// The table is unlogged, or its engine has no transactions.
    Volatile,
}

impl Fault {
    /// Whether no statement that could be printed mends the table.
    fn needs_handwork(self) -> bool {
        matches!(self, Self::Partitioned | Self::Keyless)
    }
}

struct Finding {
    plan: &'static Plan,
    step: &'static Step,
    /// The table's schema. None if the table is missing.
    schema: Option<String>,
    fault: Fault,
}

async fn inspect(sql: &mut impl Catalog, groups: &[&'static Schema]) -> Result<Vec<Finding>, TableError> {
    runner::enter(sql).await?;
    let findings = find_faults(sql, groups).await;
    let left = runner::leave(sql).await;
    let findings = findings?;
    left?;
    Ok(findings)
}

async fn find_faults(sql: &mut impl Catalog, groups: &[&'static Schema]) -> Result<Vec<Finding>, TableError> {
    let tables = read_tables(sql).await?;
    let mut findings = Vec::new();
    for group in groups {
        let plan = group.plan(sql.dialect());
        plan.versions.check(sql).await?;
        for step in &plan.steps {
            let table = tables.get(step.table);
            let fault = match (step.kind, table) {
                (_, None) => Some(Fault::Missing),
                (StepKind::Create(demands), Some(table)) => judge(sql, step, demands, table).await?,
                (StepKind::Deferrable { .. }, Some(_)) => None,
                (StepKind::Change { .. }, Some(_)) => match runner::is_applied(sql, step).await {
                    Ok(is_applied) => (!is_applied).then_some(Fault::Missing),
                    // The table's own finding has the grant.
                    Err(error) if is_denied(&error) => None,
                    Err(error) => return Err(error.into()),
                },
            };
            findings.extend(fault.map(|fault| Finding {
                plan,
                step,
                schema: table.map(|table| table.schema.clone()),
                fault,
            }));
        }
    }
    Ok(findings)
}

/// The fault of an existing table.
async fn judge(
    sql: &mut impl Catalog,
    step: &'static Step,
    demands: Demands,
    table: &Table,
) -> Result<Option<Fault>, BoxError> {
    for privilege in demands.privileges.split(", ") {
        let is_granted = match (sql.dialect(), privilege) {
            (Dialect::MariaDb, "delete") => match sql.execute(&step.try_delete, &[]).await {
                Err(error) if is_denied(&error) => false,
                tried => tried.map(|_| true)?,
            },
            _ => table.has(privilege),
        };
        if !is_granted {
            return Ok(Some(Fault::Privileges));
        }
    }
    let faults = [
        (table.has("hidden"), Fault::Hidden),
        (
            table.has("partitioned") && !demands.may_be_partitioned,
            Fault::Partitioned,
        ),
        (!table.has("key"), Fault::Keyless),
        (table.has("volatile") && !is_accepted(step.table), Fault::Volatile),
    ];
    Ok(faults.into_iter().find_map(|(has, fault)| has.then_some(fault)))
}

/// Turns findings into an error. `denial` is the server's answer to the attempt to migrate.
async fn refuse(
    sql: &mut impl Catalog,
    findings: Vec<Finding>,
    denial: Option<BoxError>,
) -> Result<(), TableError> {
    // Without a denial, the fault of an existing table is the reason why missing ones were not created.
    let rank = |finding: &&Finding| (!finding.fault.needs_handwork(), finding.fault == Fault::Missing);
    let gravest = match denial {
        Some(_) => findings.first(),
        None => findings.iter().min_by_key(rank),
    };
    let Some(&Finding { step, fault, .. }) = gravest else {
        return Ok(());
    };
    let (table, dialect) = (step.table, sql.dialect());
    let problem = match (fault, step.kind, dialect) {
        (Fault::Partitioned, ..) => return Err(TableError::Partitioned { table }),
        (Fault::Keyless, ..) => {
            let definition = step.script.join(";\n");
            return Err(TableError::WithoutPrimaryKey { table, definition });
        }
        (Fault::Missing, StepKind::Change { .. }, _) => "it lacks a migration",
        (Fault::Missing, _, Dialect::Postgres) => "it is missing",
        (Fault::Missing, _, Dialect::MariaDb) => "it is missing, or privileges are missing",
        (Fault::Privileges, ..) => "privileges are missing",
        (Fault::Hidden, ..) => "row-level security hides all its rows",
        (Fault::Volatile, _, Dialect::Postgres) => "it is unlogged, so a crash would empty it",
        (Fault::Volatile, _, Dialect::MariaDb) => {
            "its engine is not InnoDB, so a rollback would keep its rows"
        }
    };
    let session = read_session(sql).await?;
    if session.schema.is_empty() {
        return Err(TableError::NoSchema {
            role: session.grantee,
            search_path: session.search_path,
        });
    }
    let denial = denial.map_or(String::new(), |error| format!(" ({})", error_chain(&*error)));
    Err(TableError::NeedsAdministrator {
        table,
        reason: format!("{problem} in the database {}{denial}", session.database),
        sql: remedy(dialect, &findings, &session.schema, &session.grantee),
        role: session.role,
    })
}

/// The SQL that mends the findings. It names each table's schema, because the administrator's session may
/// have another.
fn remedy(dialect: Dialect, findings: &[Finding], default_schema: &str, grantee: &str) -> String {
    let mut statements = Vec::new();
    let (mut current, mut schema_start) = (None, 0);
    for group in findings.chunk_by(|one, next| std::ptr::eq(one.plan, next.plan)) {
        for finding in group {
            let schema = finding.schema.as_deref().unwrap_or(default_schema);
            let (enter, prefix) = match dialect {
                Dialect::Postgres => (format!("set search_path = {schema}"), String::new()),
                Dialect::MariaDb => {
                    let database = format!("`{}`", schema.replace('`', "``"));
                    (format!("use {database}"), database + ".")
                }
            };
            if current.replace(schema) != Some(schema) {
                schema_start = statements.len();
                statements.push(enter);
            }
            let (table, step) = (finding.step.table, finding.step);
            let grant = format!("grant {ALL_PRIVILEGES} on {prefix}{table} to {grantee}");
            match (finding.fault, step.kind, dialect) {
                (Fault::Missing, StepKind::Create(_), _) => {
                    statements.extend(step.script.iter().cloned().chain([grant]));
                }
                (Fault::Missing, StepKind::Change { .. } | StepKind::Deferrable { .. }, _) => {
                    statements.extend(step.script.iter().cloned())
                }
                (Fault::Privileges, ..) => statements.push(grant),
                (Fault::Hidden, ..) => {
                    statements.push(format!("alter table {table} disable row level security"))
                }
                (Fault::Volatile, _, Dialect::Postgres) => {
                    statements.push(format!("alter table {table} set logged"))
                }
                (Fault::Volatile, _, Dialect::MariaDb) => {
                    statements.push(format!("alter table {table} engine = InnoDB"));
                }
                (Fault::Partitioned | Fault::Keyless, ..) => {}
            }
        }
        if let Some(migrated) = group.iter().find(|finding| finding.fault == Fault::Missing) {
            let grant = format!("grant select on {} to {grantee}", versions::TABLE);
            let grant = (dialect == Dialect::MariaDb).then_some(grant);
            // Each group has the statements that create the version table, which a schema needs once.
            for statement in migrated.plan.versions.script.iter().cloned().chain(grant) {
                if !statements[schema_start..].contains(&statement) {
                    statements.push(statement);
                }
            }
        }
    }
    if dialect == Dialect::Postgres {
        statements.push("reset search_path".to_owned());
    }
    statements.join(";\n") + ";"
}
