//! Prepares a MariaDB server for a relay: creates missing tables, and checks settings and privileges. A refusal names the remedy.

use unanimo_core::error_chain;
use unanimo_sql::BoxError;
use unanimo_sql::check::{MARIADB_SETTINGS, MARIADB_TABLES, refuse};

use super::connection::MariaDbOutbox;
use crate::outbox::tables::Table;

/// The table does not exist.
const NO_TABLE: u16 = 1146;
/// The user lacks a privilege on the table.
const DENIED: u16 = 1142;

/// Returns a row if other servers may write to the same outbox, as in Galera. Each server would have its own locks and positions.
const FIND_CO_WRITERS: &str = "show global variables where variable_name = 'wsrep_on' and value = 'ON' \
     or variable_name = 'group_replication_single_primary_mode' and value = 'OFF'";

/// Reads whether the server is read-only, and whether the binary log prevents deletions.
const CHECK: &str =
    "select concat(@@read_only) not in ('0', 'OFF'), @@log_bin and @@binlog_format = 'STATEMENT'";

/// Variants of the relay's statements that change no row, to test whether it has the privileges for them.
const PRIVILEGE_PROBES: [(&str, &str); 4] = [
    ("unanimo_outbox", "delete from unanimo_outbox where position = 0"),
    (
        "unanimo_outbox_turns",
        "insert into unanimo_outbox_turns (slot, turns) select -1, 0 from unanimo_outbox_turns old where old.slot < 0 \
         on duplicate key update unanimo_outbox_turns.turns = 0",
    ),
    (
        "unanimo_outbox_refused",
        "insert into unanimo_outbox_refused select * from unanimo_outbox_refused old where old.aggregatetype = '' \
         on duplicate key update unanimo_outbox_refused.is_released = false",
    ),
    (
        "unanimo_outbox_refused",
        "delete from unanimo_outbox_refused where aggregatetype = ''",
    ),
];

/// Creates a table that is missing.
pub(super) async fn create_table(outbox: &mut MariaDbOutbox, table: &Table) -> Result<(), BoxError> {
    let name = table.name;
    let find = format!("select 1 from {name} limit 1");
    let Err(error) = outbox.run(&find).await else {
        return Ok(());
    };
    match error.downcast_ref::<mysql_async::Error>() {
        Some(mysql_async::Error::Server(refusal)) if refusal.code == NO_TABLE => {}
        _ => return Err(error),
    }
    for statement in table.statements {
        if let Err(error) = outbox.run(statement).await {
            let (error, statements) = (error_chain(&*error), table.statements.join(";\n"));
            return Err(format!(
                "cannot create the table {name}: {error}. Run as an administrator:\n{statements};"
            )
            .into());
        }
    }
    Ok(())
}

/// Returns an error if, on this server, the relay could miss messages, could send those of a commit that a crash undoes, or would send them
/// repeatedly because it cannot delete them.
pub(super) async fn check_server(outbox: &mut MariaDbOutbox) -> Result<(), BoxError> {
    let (is_read_only, logs_statements): (bool, bool) = outbox.value(CHECK).await?;
    let co_writers: Vec<mysql_async::Row> = outbox.rows(FIND_CO_WRITERS).await?;
    let problems = [
        (
            matches!(outbox.server_version(), (10, ..6, _) | (..8, ..) | (8, ..4, _)),
            "the server is too old for the relay: use MariaDB 10.6 or later, or MySQL 8.4 or later",
        ),
        (
            !co_writers.is_empty(),
            "the server belongs to a cluster with several writers (Galera, or group replication with several primaries), so the relay \
             could miss messages: use a server with a single primary",
        ),
        (
            is_read_only,
            "read_only is on: the server is a replica, where no message can be deleted. Connect to the primary",
        ),
        (
            logs_statements,
            "binlog_format is STATEMENT, so the relay cannot delete messages. Run `set global binlog_format = mixed`, and set it in \
             the server's configuration",
        ),
    ];
    if let Some((_, problem)) = problems.into_iter().find(|(exists, _)| *exists) {
        return Err(problem.into());
    }
    let mut unsafe_rows: Vec<(String, String)> = outbox.rows(MARIADB_SETTINGS).await?;
    unsafe_rows.extend(outbox.rows::<(String, String)>(MARIADB_TABLES).await?);
    refuse(unsafe_rows)?;
    for (table, probe) in PRIVILEGE_PROBES {
        check_privileges(outbox, table, probe).await?;
    }
    Ok(())
}

async fn check_privileges(outbox: &mut MariaDbOutbox, table: &str, probe: &str) -> Result<(), BoxError> {
    let Err(error) = outbox.run(probe).await else {
        return Ok(());
    };
    match error.downcast_ref::<mysql_async::Error>() {
        Some(mysql_async::Error::Server(refusal)) if refusal.code == DENIED => {}
        _ => return Err(error),
    }
    let (user, database): (String, String) = outbox.value("select current_user(), database()").await?;
    let (name, host) = user.rsplit_once('@').unwrap_or((&user, "%"));
    Err(format!(
        "{}. Run as an administrator: grant select, insert, update, delete on `{database}`.{table} to '{name}'@'{host}'",
        error_chain(&*error)
    )
    .into())
}
