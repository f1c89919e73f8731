//! Creates missing tables, and checks that the role may use them.

use tokio_postgres::error::SqlState;
use unanimo_participant::database::{BINDINGS, TableReport};

use super::error::ServerError;
use crate::connections::connection::{Connection, column};
use crate::connections::failure::has_code;
use crate::names::identifier;
use crate::{hold_table, journal, marks, reservation_table};

pub(super) const CREATE_BINDINGS: &str = "create table if not exists unanimo_bindings (
    participant text collate \"C\" primary key,
    folder bigint not null,
    version bigint not null
)";

/// Creates the tables that every participant of this kind needs. If the role may not, the error also has the SQL for the tables that are
/// created on first use, so that an administrator has to act only once.
pub(super) async fn create_all(connection: &Connection, shares_journal: bool) -> Result<(), ServerError> {
    let mut needed = vec![(marks::TABLE, marks::CREATE)];
    let mut on_first_use = vec![
        (reservation_table::TABLE, reservation_table::CREATE),
        (hold_table::TABLE, hold_table::CREATE),
    ];
    match shares_journal {
        true => needed.extend(journal::tables::ALL),
        false => on_first_use.push((BINDINGS, CREATE_BINDINGS)),
    }
    let mut report = TableReport::new(ServerError::admin_sql);
    for (table, statement) in needed {
        report.add(create_unpartitioned(connection, table, statement).await)?;
    }
    if report.has_refusal() {
        for (table, statement) in on_first_use {
            // A refused start must not create a table: it would belong to this role, which may be the wrong one.
            if !would_create(connection, table).await? {
                report.add(create(connection, table, statement).await)?;
            }
        }
    }
    report.finish()
}

/// Whether a table is missing, and the role may create it.
async fn would_create(connection: &Connection, table: &str) -> Result<bool, ServerError> {
    let query =
        format!("select to_regclass('{table}') is null and has_schema_privilege(current_schema(), 'create')");
    Ok(column(connection.rows(&query).await?.first(), 0) == "t")
}

/// Like [`create`], for a table of the participant. Marks, promises and reservations are cleaned up by `ctid`, which is unique within one
/// partition only. The other tables are too small to need partitions.
pub(crate) async fn create_unpartitioned(
    connection: &Connection,
    table: &'static str,
    statement: &str,
) -> Result<(), ServerError> {
    create(connection, table, statement).await?;
    let query = format!(
        "select relkind = 'p' or exists (select from pg_inherits where inhparent = pg_class.oid), \
         exists (select from pg_index where indrelid = pg_class.oid and indisunique and indisvalid) \
         from pg_class where oid = to_regclass('{table}')"
    );
    let rows = connection.rows(&query).await?;
    match (column(rows.first(), 0), column(rows.first(), 1)) {
        ("t", _) => Err(ServerError::Partitioned { table }),
        // `pg_restore` adds the keys after the rows.
        (_, "f") => Err(ServerError::WithoutPrimaryKey {
            table,
            definition: statement.to_owned(),
        }),
        _ => Ok(()),
    }
}

/// Creates a table if it is missing, and checks that the role may use it.
pub(crate) async fn create(
    connection: &Connection,
    table: &'static str,
    statement: &str,
) -> Result<(), ServerError> {
    let find = format!("select to_regclass('{table}') is not null");
    let mut reason = "it is missing";
    for _ in 0..10 {
        if column(connection.rows(&find).await?.first(), 0) == "t" {
            let allowed = ["select", "insert", "update", "delete"]
                .map(|right| format!("has_table_privilege('{table}', '{right}')"))
                .join(" and ");
            let rows = connection.rows(&format!("select {allowed}")).await?;
            if column(rows.first(), 0) == "t" {
                return check_row_security(connection, table).await;
            }
            reason = "privileges are missing";
            break;
        }
        match connection.client.batch_execute(statement).await {
            Ok(()) => {}
            // Another process has created the table at the same time.
            Err(error)
                if [
                    SqlState::UNIQUE_VIOLATION,
                    SqlState::DUPLICATE_OBJECT,
                    SqlState::DUPLICATE_TABLE,
                ]
                .iter()
                .any(|code| has_code(&error, code)) => {}
            Err(error) if has_code(&error, &SqlState::INSUFFICIENT_PRIVILEGE) => break,
            // The server ignores the schemas of the path that the role may not use.
            Err(error) if has_code(&error, &SqlState::INVALID_SCHEMA_NAME) => {
                let find =
                    "select current_user, current_setting('search_path') where current_schema() is null";
                let rows = connection.rows(find).await?;
                if rows.is_empty() {
                    // The statement itself names a missing schema.
                    return Err(error.into());
                }
                return Err(ServerError::Schema {
                    role: identifier(column(rows.first(), 0)),
                    search_path: column(rows.first(), 1).to_owned(),
                });
            }
            Err(error) => return Err(error.into()),
        }
    }
    let grant = |role: &str| {
        let role = identifier(role);
        format!("{statement};\ngrant select, insert, update, delete on {table} to {role};")
    };
    Err(refuse(connection, table, reason, grant).await?)
}

/// Refuses a table whose row-level security has no policy: queries would silently find no rows. Policies are the owner's responsibility.
async fn check_row_security(connection: &Connection, table: &'static str) -> Result<(), ServerError> {
    let query = format!(
        "select 1 where row_security_active('{table}') and not exists (select from pg_policy where polrelid = '{table}'::regclass)"
    );
    if connection.rows(&query).await?.is_empty() {
        return Ok(());
    }
    let disable = |_: &str| format!("alter table {table} disable row level security;");
    Err(refuse(
        connection,
        table,
        "row-level security hides all its rows",
        disable,
    )
    .await?)
}

/// The error for a table that needs an administrator, with the SQL that `remedy` returns for the role. That SQL runs in the table's schema,
/// because the administrator's session may have another `search_path`.
async fn refuse(
    connection: &Connection,
    table: &'static str,
    reason: &str,
    remedy: impl FnOnce(&str) -> String,
) -> Result<ServerError, tokio_postgres::Error> {
    let query = format!(
        "select current_user, current_database(), coalesce((select nspname from pg_class join pg_namespace \
         on pg_namespace.oid = relnamespace where pg_class.oid = to_regclass('{table}')), current_schema())"
    );
    let rows = connection.rows(&query).await?;
    let [role, database, schema] = [0, 1, 2].map(|index| column(rows.first(), index));
    let (schema, remedy) = (identifier(schema), remedy(role));
    Ok(ServerError::Table {
        table,
        role: role.to_owned(),
        reason: format!("{reason} in the database {database}"),
        sql: format!("set search_path = {schema};\n{remedy}\nreset search_path;"),
    })
}
