//! Checks a server before a participant relies on it.

use thiserror::Error;
use tokio_postgres::error::SqlState;
use unanimo_core::error_chain;
use unanimo_participant::database::{WrongSetting, join_settings};

use crate::connections::connection::{Connection, column};
use crate::connections::failure::has_code;
use crate::journal::tables;
use crate::limits::{ConnectionLimit, Limits, ProcessDemand, SLOTS};
use crate::marks;
use crate::names::identifier;
use crate::row_key::{ADD_BUCKETS, HAS_BUCKETS, RowKey};

/// The first version with `pg_current_xact_id_if_assigned`.
const MIN_VERSION: usize = 130_000;

/// The SQL expression for the WAL timeline of a primary.
pub(super) const TIMELINE: &str = "left(pg_walfile_name(pg_current_wal_lsn()), 8)";

/// A startup check of the server has failed.
#[derive(Debug, Error)]
pub enum ServerError {
    /// Some settings have to change.
    #[error(
        "unsupported server settings: {}. On a managed server, change server-wide settings in the provider's parameters",
        join_settings(.0)
    )]
    Settings(Vec<WrongSetting>),
    /// The role cannot create a missing table, or lacks privileges on an existing one.
    #[error(
        "the database role {role} may not create or use the table {table}: {reason}. Run as the owner of the schema or table:\n{sql}"
    )]
    Table {
        /// The name of the table that is missing or inaccessible.
        table: &'static str,
        /// The database role that lacks the privileges.
        role: String,
        /// Why the table cannot be created or used.
        reason: String,
        /// The SQL that creates the table and grants the privileges, and does the same for other tables that the check has refused.
        sql: String,
    },
    /// A table of the participant is partitioned, or has child tables.
    #[error(
        "the table {table} is partitioned or has child tables, which a participant does not support. Copy its rows \
         into a plain table of this name"
    )]
    Partitioned {
        /// The name of the table to replace with a plain one.
        table: &'static str,
    },
    /// A table of the participant lacks its primary key, and would accept duplicates.
    #[error(
        "the table {table} has no primary key. If a dump is being restored, wait until that is complete. Otherwise add the key of this \
         definition:\n{definition}"
    )]
    WithoutPrimaryKey {
        /// The name of the table.
        table: &'static str,
        /// The SQL that creates the table.
        definition: String,
    },
    /// The role has no schema for the tables of this crate.
    #[error(
        "the database role {role} has no usable schema in its search_path ({search_path}). Create the schema, or run `grant usage on \
         schema SCHEMA to {role}`"
    )]
    Schema {
        /// The database role, quoted.
        role: String,
        /// The connection's `search_path`.
        search_path: String,
    },
    /// The server does not report its position in the WAL.
    #[error(
        "cannot read the server's WAL timeline ({}). A participant with a data folder needs it to detect a failover. Allow the role to \
         call pg_current_wal_lsn() and pg_walfile_name(), or run without a data folder",
        error_chain(.0)
    )]
    Timeline(tokio_postgres::Error),
    /// The check itself failed.
    #[error("cannot check the server's settings: {}", error_chain(.0))]
    Query(#[from] tokio_postgres::Error),
}

/// What the checks found on a server that can keep promises.
pub(crate) struct CheckedServer {
    /// Set if the server has too few slots for prepared transactions. A service with reservations needs no slots.
    pub(crate) too_few_slots: Option<WrongSetting>,
    pub(crate) limits: Limits,
}

/// Checks the server, and creates the tables that are missing.
pub(crate) async fn check(
    connection: &Connection,
    demand: ProcessDemand,
    shares_journal: bool,
) -> Result<CheckedServer, ServerError> {
    let query = "select current_setting('server_version_num'), current_setting('max_prepared_transactions'), \
                 current_setting('synchronous_commit'), pg_is_in_recovery(), current_setting('fsync'), \
                 session_user, current_setting('server_version'), current_setting('max_connections'), \
                 current_setting('superuser_reserved_connections'), current_setting('default_transaction_read_only'), \
                 current_setting('reserved_connections', true)";
    let rows = connection.rows(query).await?;
    let value = |index| column(rows.first(), index).to_owned();
    // The settings of a role apply only to sessions that log in as this role.
    let user = identifier(&value(5));
    let number = |index| value(index).parse().unwrap_or(0);
    let limits = Limits {
        slots: number(1),
        connections: (!connection.is_pooled).then(|| number(7)),
        // The second setting exists from PostgreSQL 16 on.
        reserved_connections: number(8) + number(10),
        connection_limits: connection_limits(connection).await?,
    };
    let mut wrong = limits.too_low(demand, 1);
    let mut add = |name, value, remedy| wrong.push(WrongSetting { name, value, remedy });
    if number(0) < MIN_VERSION {
        add(
            "server_version",
            value(6),
            "use PostgreSQL 13 or later".to_owned(),
        );
    }
    if value(2) == "off" {
        let remedy = format!(
            "a standby may lack committed transactions. Run `alter role {user} set synchronous_commit = on`"
        );
        add("synchronous_commit", value(2), remedy);
    }
    if value(9) == "on" {
        let remedy = format!(
            "the server would refuse every change. If the database is demoted or being moved, connect to its successor. Otherwise run \
             `alter role {user} set default_transaction_read_only = off`"
        );
        add("default_transaction_read_only", value(9), remedy);
    }
    if value(3) == "t" {
        let remedy = "the server is a standby and is read-only. Connect to the primary, or list all hosts with \
                      target_session_attrs=read-write";
        add("in_recovery", "on".to_owned(), remedy.to_owned());
    }
    if wrong.iter().any(|setting| setting.name != SLOTS) {
        return Err(ServerError::Settings(wrong));
    }
    if value(4) == "off" {
        tracing::warn!(
            "fsync is off at the PostgreSQL server: a power failure loses promises and commits. Run `alter system \
            set fsync = on` and `select pg_reload_conf()`"
        );
    }
    if !shares_journal {
        check_timeline(connection).await?;
    }
    let mut needed = vec![(marks::TABLE, marks::CREATE)];
    if shares_journal {
        needed.extend(tables::ALL);
    }
    create_all(connection, &needed).await?;
    Ok(CheckedServer {
        too_few_slots: wrong.pop(),
        limits,
    })
}

/// Reads how the shared journal keys the participant's row, and warns if that is slow.
pub(crate) async fn check_row_key(connection: &Connection) -> Result<RowKey, ServerError> {
    if !connection.rows(HAS_BUCKETS).await?.is_empty() {
        return Ok(RowKey::NameAndBucket);
    }
    tracing::warn!(
        "the table unanimo_participants has no column bucket: promises slow down while pg_dump or another long transaction runs. Run \
         `{ADD_BUCKETS}` as its owner, and restart the processes one by one"
    );
    Ok(RowKey::Name)
}

/// Checks that the role can read the WAL timeline, which some managed servers forbid.
async fn check_timeline(connection: &Connection) -> Result<(), ServerError> {
    match connection.rows(&format!("select {TIMELINE}")).await {
        Ok(_) => Ok(()),
        Err(error) if error.as_db_error().is_some() => Err(ServerError::Timeline(error)),
        Err(error) => Err(error.into()),
    }
}

/// Reads the connection limits of the login role and the database. They apply neither to a superuser nor to the clients of a pooler.
async fn connection_limits(connection: &Connection) -> Result<Vec<ConnectionLimit>, tokio_postgres::Error> {
    if connection.is_pooled {
        return Ok(Vec::new());
    }
    let query = "select format('role %I', rolname), rolconnlimit, format('database %I', datname), datconnlimit \
                 from pg_roles, pg_database where rolname = session_user and not rolsuper and datname = current_database()";
    let rows = connection.rows(query).await?;
    let read = |index: usize| {
        Some(ConnectionLimit {
            object: column(rows.first(), index).to_owned(),
            // -1 means no limit.
            connections: column(rows.first(), index + 1).parse().ok()?,
        })
    };
    Ok([0, 2].into_iter().filter_map(read).collect())
}

/// Checks the mode of a pooler such as PgBouncer, and the settings that a participant cannot change behind it.
pub(crate) async fn check_pooler(connection: &Connection, role: Option<&str>) -> Result<(), ServerError> {
    let mut wrong = Vec::new();
    let mut add = |name, value: &str, remedy| {
        let value = value.to_owned();
        wrong.push(WrongSetting { name, value, remedy });
    };
    let or_bypass = "or bypass the pooler in the connection string";
    match connection.rows("begin").await {
        Ok(_) => {}
        Err(error) if has_code(&error, &SqlState::PROTOCOL_VIOLATION) => {
            let remedy = format!("it allows no transactions. Set it to transaction or session, {or_bypass}");
            add("pool_mode", "statement", remedy);
            return Err(ServerError::Settings(wrong));
        }
        Err(error) => return Err(error.into()),
    }
    let rows = connection
        .rows("select session_user, current_setting('statement_timeout'); rollback")
        .await?;
    let (user, timeout) = (identifier(column(rows.first(), 0)), column(rows.first(), 1));
    if let Some(role) = role {
        let remedy = format!(
            "the role would leak to other clients. Unset PostgresOptions::role, and run `alter role {user} set role = {}`, \
             {or_bypass}",
            identifier(role)
        );
        add("role", role, remedy);
    }
    if timeout != "0" {
        let remedy = format!(
            "it may interrupt a commit that waits for a synchronous standby. Run `alter role {user} set statement_timeout = 0` \
             and make the pooler reconnect, {or_bypass}"
        );
        add("statement_timeout", timeout, remedy);
    }
    match wrong.is_empty() {
        true => Ok(()),
        false => Err(ServerError::Settings(wrong)),
    }
}

/// Creates the participant's tables. One error has the SQL for all unusable tables, so that an administrator has to act only once.
async fn create_all(connection: &Connection, tables: &[(&'static str, &str)]) -> Result<(), ServerError> {
    let mut result = Ok(());
    for (table, statement) in tables {
        match (
            create_unpartitioned(connection, table, statement).await,
            &mut result,
        ) {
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
    let role = connection.rows("select current_user").await?;
    let role = column(role.first(), 0);
    let grant = format!(
        "grant select, insert, update, delete on {table} to {}",
        identifier(role)
    );
    Err(ServerError::Table {
        table,
        role: role.to_owned(),
        reason: reason.to_owned(),
        sql: format!("{statement};\n{grant};"),
    })
}

/// Refuses a table whose row-level security has no policy: queries would silently find no rows. Policies are the owner's responsibility.
async fn check_row_security(connection: &Connection, table: &'static str) -> Result<(), ServerError> {
    let query = format!(
        "select current_user where row_security_active('{table}') \
         and not exists (select from pg_policy where polrelid = '{table}'::regclass)"
    );
    match connection.rows(&query).await?.first() {
        None => Ok(()),
        role => Err(ServerError::Table {
            table,
            role: column(role, 0).to_owned(),
            reason: "row-level security hides all its rows".to_owned(),
            sql: format!("alter table {table} disable row level security;"),
        }),
    }
}
