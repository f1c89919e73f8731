//! Checks a server before a participant relies on it.

use std::io;
use std::time::Duration;

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use thiserror::Error;
use tokio::time::timeout;
use unanimo_core::error_chain;
use unanimo_participant::database::{WrongSetting, join_settings};

use crate::connections::failure::{NO_TABLE, code};
use crate::journal::tables;
use crate::table::{CREATE, IS_READ_ONLY, TABLE};

/// Minimum version. Earlier versions lose prepared XA branches with their connection, or are untested.
const VERSION: (u32, u32) = (10, 6);

/// Timeout of a whole check. It is long, because creating a table waits for the disk.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The user lacks a privilege for the table or for its database.
const DENIED: [u16; 2] = [1142, 1044];

/// The server's version, settings or privileges are unsuitable for a participant, or the check itself has failed.
#[derive(Debug, Error)]
pub enum ServerError {
    /// The server is not MariaDB.
    #[error(
        "the server is not MariaDB; its version is {version}. MySQL is not supported because it ends XA transactions differently"
    )]
    NotMariaDb {
        /// The server's version.
        version: String,
    },
    /// Some settings have to change.
    #[error(
        "unsupported server settings: {}. On a managed server, change server-wide settings in the provider's parameters",
        join_settings(.0)
    )]
    Settings(Vec<WrongSetting>),
    /// Galera does not support XA.
    #[error(
        "the server belongs to a Galera cluster, which has no XA transactions: use MariaDb::reservation, or a server without Galera"
    )]
    Galera,
    /// The user may neither create nor use a table of this crate.
    #[error(
        "the database user {user} may not create or use the table {table}: {reason}. Run as an administrator:\n{sql}"
    )]
    Table {
        /// The name of the table that is missing or inaccessible.
        table: &'static str,
        /// The database user that lacks the privileges.
        user: String,
        /// Why the table cannot be created or used.
        reason: String,
        /// The SQL that creates the table and grants the privileges, and does the same for other tables that the check has refused.
        sql: String,
    },
    /// The check itself failed.
    #[error("cannot check the server's settings: {}", error_chain(.0))]
    Query(#[from] mysql_async::Error),
}

/// The result of a check, or an error after [`TIMEOUT`].
pub(crate) async fn with_check_timeout(
    check: impl Future<Output = Result<(), ServerError>>,
) -> Result<(), ServerError> {
    timeout(TIMEOUT, check).await.unwrap_or_else(|_| {
        let message = format!("the server did not answer within {TIMEOUT:?}");
        Err(ServerError::Query(
            io::Error::new(io::ErrorKind::TimedOut, message).into(),
        ))
    })
}

/// Checks the server for a participant with up to `connections` connections, besides those for holds, and creates missing tables.
pub(crate) async fn check(
    connection: &mut Conn,
    connections: usize,
    shares_journal: bool,
) -> Result<(), ServerError> {
    let version: Option<String> = connection.query_first("select version()").await?;
    let version = version.unwrap_or_default();
    if !version.contains("MariaDB") {
        return Err(ServerError::NotMariaDb { version });
    }
    let query = format!(
        "select @@innodb_flush_log_at_trx_commit, @@log_bin, @@sync_binlog, @@binlog_format, {IS_READ_ONLY}, @@max_connections"
    );
    let settings: Option<(u32, bool, u32, String, bool, usize)> = connection.query_first(query).await?;
    let (flush, has_binlog, sync_binlog, format, is_read_only, max_connections) =
        settings.unwrap_or_default();
    let mut wrong = Vec::new();
    let mut add = |name, value: String, remedy: &str| {
        let remedy = remedy.to_owned();
        wrong.push(WrongSetting { name, value, remedy });
    };
    if parse_version(&version) < VERSION {
        add("version", version, "use MariaDB 10.6 or later");
    }
    // The value 3 syncs even more often than 1.
    if ![1, 3].contains(&flush) {
        let remedy = "a power failure loses promises and commits. Run `set global innodb_flush_log_at_trx_commit = 1`, and set it in \
                      the server's configuration";
        add("innodb_flush_log_at_trx_commit", flush.to_string(), remedy);
    }
    if has_binlog && sync_binlog != 1 {
        let remedy = "after a power failure the server rolls back transactions that are missing from the binary log. Run `set global \
                      sync_binlog = 1`, and set it in the server's configuration";
        add("sync_binlog", sync_binlog.to_string(), remedy);
    }
    if has_binlog && format == "STATEMENT" {
        let remedy = "InnoDB refuses changes at the isolation level read committed. Run `set global binlog_format = mixed`, and set it \
                      in the server's configuration";
        add("binlog_format", format, remedy);
    }
    if is_read_only {
        let remedy = "the server refuses changes, and is probably a replica. Connect to the primary";
        add("read_only", "1".to_owned(), remedy);
    }
    if max_connections < connections {
        let remedy = format!(
            "this participant may open {connections} connections. Run `set global max_connections = {}`, or lower \
             MariaDbOptions::connections",
            2 * connections
        );
        add("max_connections", max_connections.to_string(), &remedy);
    }
    if !wrong.is_empty() {
        return Err(ServerError::Settings(wrong));
    }
    let needed = match shares_journal {
        false => [(TABLE, CREATE)].as_slice(),
        true => &tables::ALL,
    };
    create_tables(connection, needed).await?;
    warn_of_replication(connection).await?;
    warn_of_connection_limits(connection, connections).await?;
    warn_of_other_engines(connection).await
}

/// Checks that the server has XA transactions.
pub(crate) async fn check_xa(connection: &mut Conn) -> Result<(), ServerError> {
    // A server that was built without Galera has no such variable.
    let query = "show variables like 'wsrep_on'";
    let found: Option<(String, String)> = connection.query_first(query).await?;
    match found {
        Some((_, value)) if value == "ON" => Err(ServerError::Galera),
        _ => Ok(()),
    }
}

/// The first two numbers of a version.
fn parse_version(version: &str) -> (u32, u32) {
    // Some servers add this prefix to their version, for compatibility with old replicas.
    let version = version.strip_prefix("5.5.5-").unwrap_or(version);
    let mut numbers = version.split(['.', '-']).map(|part| part.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

/// Creates the participant's tables. One error has the SQL for all unusable tables, so that an administrator has to act only once.
async fn create_tables(connection: &mut Conn, tables: &[(&'static str, &str)]) -> Result<(), ServerError> {
    let mut result = Ok(());
    for (table, create) in tables {
        match (create_table(connection, table, create).await, &mut result) {
            (Ok(()), _) => {}
            (Err(ServerError::Table { sql: more, .. }), Err(ServerError::Table { sql, .. })) => {
                *sql += &format!("\n{more}")
            }
            (Err(first @ ServerError::Table { .. }), _) => result = Err(first),
            (Err(error), _) => return Err(error),
        }
    }
    result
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
    let (name, host) = user.rsplit_once('@').unwrap_or((&user, "%"));
    let grant = format!("grant select, insert, update, delete on `{database}`.{table} to '{name}'@'{host}'");
    Err(ServerError::Table {
        table,
        reason: error_chain(&error),
        sql: format!("use `{database}`;\n{create};\n{grant};"),
        user,
    })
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

/// Warns if the server replicates from another server. This is not an error, because a primary may also be a replica: for other databases,
/// or in bidirectional replication.
async fn warn_of_replication(connection: &mut Conn) -> Result<(), ServerError> {
    // Unlike `show slave status`, this needs no privilege.
    let query = "show global status like 'Slaves_running'";
    let found: Option<(String, String)> = connection.query_first(query).await?;
    if found.is_some_and(|(_, running)| running != "0") {
        tracing::warn!(
            "the server replicates from another server: if it is a replica of this database, commits will be missing on the \
             primary. Connect to the primary, and run `set global read_only = 1` on its replicas"
        );
    }
    Ok(())
}

/// Warns if the connection limit of the server or of the database user is too low. This is not an error, because a lightly loaded service
/// stays below the limit.
pub(crate) async fn warn_of_connection_limits(
    connection: &mut Conn,
    connections: usize,
) -> Result<(), ServerError> {
    // The session's `max_user_connections` is the account's limit, or else the server's. Zero and negative values are special, not
    // connection counts.
    let query = "select @@max_connections, greatest(@@max_user_connections, 0)";
    let (of_server, of_user): (usize, usize) = connection.query_first(query).await?.unwrap_or_default();
    for (setting, limit) in [("max_connections", of_server), ("max_user_connections", of_user)] {
        if (1..connections).contains(&limit) {
            tracing::warn!(
                limit,
                connections,
                "the database user may open fewer connections than this participant needs: under load, operations fail and commits \
                 are delayed. Raise {setting}, or lower MariaDbOptions::connections"
            );
        }
    }
    Ok(())
}

async fn warn_of_other_engines(connection: &mut Conn) -> Result<(), ServerError> {
    let query = "select table_name from information_schema.tables where table_schema = database() \
                 and table_type in ('BASE TABLE', 'SYSTEM VERSIONED') and engine <> 'InnoDB'";
    let tables: Vec<String> = connection.query(query).await?;
    if !tables.is_empty() {
        tracing::warn!(
            ?tables,
            "non-transactional tables: changes to them are not rolled back. Run `alter table … engine = InnoDB`"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_parsed() {
        for (version, expected) in [
            ("10.11.19-MariaDB-0+deb12u1", (10, 11)),
            ("5.5.5-10.6.4-MariaDB", (10, 6)),
            ("11.4-MariaDB", (11, 4)),
            ("unknown", (0, 0)),
        ] {
            assert_eq!(parse_version(version), expected, "{version}");
        }
    }
}
