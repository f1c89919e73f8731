//! Creates missing tables, and checks that the role may use them.

use unanimo_participant::database::{BINDINGS, TableReport};
use unanimo_sql::postgres::tables::create;

use super::error::ServerError;
use crate::connections::connection::{Connection, column};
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
