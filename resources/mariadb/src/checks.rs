//! Checks a server's version and settings before a participant relies on it.

use std::io;
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, Row};
use tokio::time::timeout;
use unanimo_sql::check::{MARIADB_SETTINGS, MARIADB_TABLES, refuse};
use unanimo_sql::mariadb::server_error::ServerError;
use unanimo_sql::schema::{BINDINGS, BRANCHES, HOLDS, JOURNAL, Schema, account, prepare};
use unanimo_sql::{Dialect, OldestVersions, WrongSetting};

use crate::branch::table::IS_READ_ONLY;
use crate::connections::failure::{XA_DENIED, code};
use crate::flavor::Flavor;

/// The user lacks a global privilege.
const DENIED: u16 = 1227;

/// Timeout of a whole check. It is long, because creating a table waits for the disk.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The result of a check, or an error after [`TIMEOUT`].
pub(crate) async fn with_check_timeout<T>(
    check: impl Future<Output = Result<T, ServerError>>,
) -> Result<T, ServerError> {
    timeout(TIMEOUT, check).await.unwrap_or_else(|_| {
        let message = format!("the server did not answer within {TIMEOUT:?}");
        Err(ServerError::Query(
            io::Error::new(io::ErrorKind::TimedOut, message).into(),
        ))
    })
}

/// Checks the server for a participant with up to `connections` connections, besides those for holds, and
/// creates missing tables.
pub(crate) async fn check(
    connection: &mut Conn,
    connections: usize,
    shares_journal: bool,
) -> Result<Flavor, ServerError> {
    let version: Option<String> = connection.query_first("select version()").await?;
    let version = version.unwrap_or_default();
    let flavor = Flavor::of_version(&version);
    let query = format!(
        "select @@log_bin and @@binlog_format = 'STATEMENT', {IS_READ_ONLY}, @@max_connections, @@innodb_autoinc_lock_mode"
    );
    let (logs_statements, is_read_only, max_connections, autoinc_lock_mode): (bool, bool, usize, u32) =
        connection.query_first(query).await?.unwrap_or_default();
    let mut unsafe_rows: Vec<(String, String)> = connection.query(MARIADB_SETTINGS).await?;
    unsafe_rows.extend(connection.query::<(String, String), _>(MARIADB_TABLES).await?);
    let mut wrong = refuse(unsafe_rows)
        .err()
        .map_or_else(Vec::new, |refused| refused.0);
    wrong.extend(OldestVersions::PARTICIPANT.judge(Dialect::MariaDb, &version));
    let mut add = |name, value: String, remedy: &str| {
        let remedy = remedy.to_owned();
        wrong.push(WrongSetting { name, value, remedy });
    };
    if logs_statements {
        let remedy = "InnoDB refuses changes at the isolation level read committed. Run `set global binlog_format = mixed`, and set it \
                      in the server's configuration";
        add("binlog_format", "STATEMENT".to_owned(), remedy);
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
    if flavor == Flavor::MySql && shares_journal && autoinc_lock_mode == 0 {
        let remedy = "the processes of a participant would deadlock in their journal. Remove the setting from the server's \
                      configuration, and restart the server";
        add("innodb_autoinc_lock_mode", "0".to_owned(), remedy);
    }
    if !wrong.is_empty() {
        return Err(ServerError::Settings(wrong));
    }
    match shares_journal {
        true => prepare(connection, &[&JOURNAL], &[&HOLDS]).await?,
        false => prepare(connection, &[&BRANCHES], &[&HOLDS, &BINDINGS]).await?,
    }
    warn_of_replication(connection, flavor).await?;
    warn_of_connection_limits(connection, connections).await?;
    Ok(flavor)
}

/// Migrates and checks a group of tables that is created on first use.
pub(crate) async fn prepare_tables(connection: &mut Conn, group: &'static Schema) -> Result<(), ServerError> {
    with_check_timeout(async { Ok(prepare(connection, &[group], &[]).await?) }).await
}

/// Checks that the server has XA transactions, and that the user may recover them.
pub(crate) async fn check_xa(connection: &mut Conn, flavor: Flavor) -> Result<(), ServerError> {
    // A server that was built without Galera has no such variable.
    let query = "show variables like 'wsrep_on'";
    let found: Option<(String, String)> = connection.query_first(query).await?;
    if found.is_some_and(|(_, value)| value == "ON") {
        return Err(ServerError::Galera);
    }
    if flavor == Flavor::MySql
        && connection.query_first("select @@xa_detach_on_prepare").await? == Some(false)
    {
        return Err(ServerError::Settings(vec![WrongSetting {
            name: "xa_detach_on_prepare",
            value: "OFF".to_owned(),
            remedy: "only its own connection could commit a prepared branch. Run `set persist xa_detach_on_prepare = on`".to_owned(),
        }]));
    }
    match connection.query_drop("xa recover").await {
        Err(error) if code(&error) == Some(XA_DENIED) => {
            let user: String = connection
                .query_first("select current_user()")
                .await?
                .unwrap_or_default();
            let sql = format!("grant xa_recover_admin on *.* to {};", account(&user));
            Err(ServerError::XaRecover { user, sql })
        }
        listed => Ok(listed?),
    }
}

/// Warns if the server replicates from another server. This is not an error, because a primary may also be a
/// replica: for other databases, or in bidirectional replication.
async fn warn_of_replication(connection: &mut Conn, flavor: Flavor) -> Result<(), ServerError> {
    let is_replica = match flavor {
        Flavor::MariaDb => {
            // Unlike `show slave status`, this needs no privilege.
            let query = "show global status like 'Slaves_running'";
            let found: Option<(String, String)> = connection.query_first(query).await?;
            found.is_some_and(|(_, running)| running != "0")
        }
        Flavor::MySql => match connection.query::<Row, _>("show replica status").await {
            // MySQL has no way to tell without the privilege `REPLICATION CLIENT`.
            Err(error) if code(&error) == Some(DENIED) => false,
            channels => {
                let is_running =
                    |channel: &Row| channel.get_opt("Replica_SQL_Running") == Some(Ok("Yes".to_owned()));
                channels?.iter().any(is_running)
            }
        },
    };
    if is_replica {
        tracing::warn!(
            "the server replicates from another server: if it is a replica of this database, commits will be missing on the \
             primary. Connect to the primary, and run `set global read_only = 1` on its replicas"
        );
    }
    Ok(())
}

/// Warns if the connection limit of the server or of the database user is too low. This is not an error,
/// because a lightly loaded service stays below the limit.
pub(crate) async fn warn_of_connection_limits(
    connection: &mut Conn,
    connections: usize,
) -> Result<(), ServerError> {
    // The session's `max_user_connections` is the account's limit, or else the server's. Zero and negative
    // values are special, not connection counts.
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
