//! Creates a missing table, and checks that the role may use it.

use tokio_postgres::error::SqlState;

use super::connection::{Connection, column};
use super::error_codes::has_code;
use super::quoting::identifier;
use super::server_error::ServerError;

/// Creates a table if it is missing, and checks that the role may use it.
pub async fn create(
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
