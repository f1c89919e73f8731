//! Creates missing tables, and checks that the user may use them.

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use unanimo_core::error_chain;
use unanimo_participant::database::{BINDINGS, TableReport};

use super::error::ServerError;
use crate::connections::failure::{NO_TABLE, code};
use crate::{hold_table, journal, table};

/// The user lacks a privilege for the table or for its database.
const DENIED: [u16; 2] = [1142, 1044];

pub(crate) const CREATE_BINDINGS: &str = "create table if not exists unanimo_bindings (
    participant varchar(129) character set ascii collate ascii_bin primary key,
    folder bigint not null,
    version bigint not null
) engine = InnoDB";

/// Creates the tables that every participant of this kind needs. If the user may not, the error also has the SQL for the tables that are
/// created on first use, so that an administrator has to act only once.
pub(super) async fn create_tables(connection: &mut Conn, shares_journal: bool) -> Result<(), ServerError> {
    let holds = (hold_table::TABLE, hold_table::CREATE);
    let (needed, on_first_use) = match shares_journal {
        true => (journal::tables::ALL.to_vec(), vec![holds]),
        false => (
            vec![(table::TABLE, table::CREATE)],
            vec![holds, (BINDINGS, CREATE_BINDINGS)],
        ),
    };
    let mut report = TableReport::new(ServerError::admin_sql);
    for (table, create) in needed {
        report.add(create_table(connection, table, create).await)?;
    }
    if report.has_refusal() {
        for (table, create) in on_first_use {
            report.add(create_table(connection, table, create).await)?;
        }
    }
    report.finish()
}

/// Creates a table if it is missing, and checks that the user may use it.
pub(crate) async fn create_table(
    connection: &mut Conn,
    table: &'static str,
    create: &str,
) -> Result<(), ServerError> {
    let mut tried = try_table(connection, table).await;
    if matches!(&tried, Err(error) if code(error) == Some(NO_TABLE)) {
        tried = match connection.query_drop(create).await {
            Ok(()) => try_table(connection, table).await,
            Err(error) => Err(error),
        };
    }
    let Err(error) = tried else { return Ok(()) };
    if !code(&error).is_some_and(|code| DENIED.contains(&code)) {
        return Err(error.into());
    }
    let identity = "select current_user(), database()";
    let (user, database): (String, String) = connection.query_first(identity).await?.unwrap_or_default();
    let grant = format!(
        "grant select, insert, update, delete on `{database}`.{table} to {}",
        account(&user)
    );
    Err(ServerError::Table {
        table,
        reason: error_chain(&error),
        sql: format!("use `{database}`;\n{create};\n{grant};"),
        user,
    })
}

/// The result of `current_user()`, as `grant` takes it.
pub(super) fn account(user: &str) -> String {
    let (name, host) = user.rsplit_once('@').unwrap_or((user, "%"));
    format!("'{name}'@'{host}'")
}

/// Checks the privileges: runs each kind of statement that a participant needs for the table, without changing a row.
async fn try_table(connection: &mut Conn, table: &str) -> Result<(), mysql_async::Error> {
    // Read committed takes no gap locks, which would block other participants.
    let tried = connection
        .query_drop(format!(
            "set transaction isolation level read committed; start transaction; \
             insert into {table} select * from {table} where participant = ''; \
             update {table} set participant = '' where participant = ''; delete from {table} where participant = ''; rollback"
        ))
        .await;
    if tried.is_err() {
        connection.query_drop("rollback").await?;
    }
    tried
}
