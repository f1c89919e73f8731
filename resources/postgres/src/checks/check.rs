//! Checks a server before a participant relies on it.

use tokio_postgres::error::SqlState;
use unanimo_sql::check::{POSTGRES_SETTINGS, UnsafeServer, refuse};
use unanimo_sql::postgres::connection::{Connection, column};
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::error_codes::has_code;
use unanimo_sql::postgres::quoting::identifier;
use unanimo_sql::postgres::server_error::ServerError;
use unanimo_sql::schema::{BINDINGS, BRANCHES, HOLDS, JOURNAL, RESERVATIONS, prepare};
use unanimo_sql::{Dialect, OldestVersions, WrongSetting};

use crate::connections::failure::Failure;
use crate::limits::{ConnectionLimit, Limits, ProcessDemand, SLOTS};
use crate::options::PostgresOptions;

/// The SQL expression for the WAL timeline of a primary.
pub(super) const TIMELINE: &str = "left(pg_walfile_name(pg_current_wal_lsn()), 8)";

/// The results of the checks, for a server that can store promises durably.
pub(crate) struct CheckedServer {
    /// Set if the server has no slots for prepared transactions. A service with reservations needs no slots.
    pub(crate) no_slots: Option<WrongSetting>,
    pub(crate) limits: Limits,
}

/// Checks the server, fits the default pools to it, and migrates the tables that every participant of this
/// kind needs.
pub(crate) async fn check(
    connection: &Connection,
    options: &mut PostgresOptions,
) -> Result<CheckedServer, ServerError> {
    let query = "select current_setting('server_version'), current_setting('max_prepared_transactions'), \
                 current_setting('synchronous_commit'), pg_is_in_recovery(), \
                 session_user, current_setting('max_connections'), \
                 current_setting('superuser_reserved_connections'), current_setting('default_transaction_read_only'), \
                 current_setting('reserved_connections', true)";
    let rows = connection.rows(query).await?;
    let value = |index| column(rows.first(), index).to_owned();
    // The settings of a role apply only to sessions that log in as this role.
    let user = identifier(&value(4));
    let number = |index| value(index).parse().unwrap_or(0);
    let limits = Limits {
        slots: number(1),
        connections: (!connection.is_pooled).then(|| number(5)),
        // The second setting exists from PostgreSQL 16 on.
        reserved_connections: number(6) + number(8),
        connection_limits: connection_limits(connection).await?,
    };
    limits.fit_default_pools(options);
    let mut wrong = limits.too_low(ProcessDemand::new(options), 1);
    wrong.retain(|setting| setting.name != SLOTS || limits.slots == 0);
    wrong.extend(OldestVersions::PARTICIPANT.judge(Dialect::Postgres, &value(0)));
    let mut add = |name, value, remedy| wrong.push(WrongSetting { name, value, remedy });
    // The library overrides this setting, but behind a pooler it cannot do so for `COMMIT PREPARED`.
    if value(2) == "off" && connection.is_pooled {
        let remedy = format!(
            "a standby may lack committed transactions. Run `alter role {user} set synchronous_commit = on`"
        );
        add("synchronous_commit", value(2), remedy);
    }
    if value(7) == "on" {
        let remedy = format!(
            "the server would refuse every change. If the database is demoted or being moved, connect to its successor. Otherwise run \
             `alter role {user} set default_transaction_read_only = off`"
        );
        add("default_transaction_read_only", value(7), remedy);
    }
    if value(3) == "t" {
        let remedy = "the server is a standby and is read-only. Connect to the primary, or list all hosts with \
                      target_session_attrs=read-write";
        add("in_recovery", "on".to_owned(), remedy.to_owned());
    }
    let unsafe_settings = connection.rows(POSTGRES_SETTINGS).await?;
    let pair = |row| (column(Some(row), 0).to_owned(), column(Some(row), 1).to_owned());
    if let Err(UnsafeServer(settings)) = refuse(unsafe_settings.iter().map(pair)) {
        wrong.extend(settings);
    }
    if wrong.iter().any(|setting| setting.name != SLOTS) {
        return Err(ServerError::Settings(wrong));
    }
    if !options.shares_journal {
        check_timeline(connection).await?;
    }
    let mut client = &connection.client;
    match options.shares_journal {
        true => prepare(&mut client, &[&BRANCHES, &JOURNAL], &[&RESERVATIONS, &HOLDS]).await?,
        false => prepare(&mut client, &[&BRANCHES], &[&RESERVATIONS, &HOLDS, &BINDINGS]).await?,
    }
    Ok(CheckedServer {
        no_slots: wrong.pop(),
        limits,
    })
}

/// Checks the server of a new connection for operations, because a failover may lead to another one.
/// Decisions need no check: they make no new promise, and refusing them would keep rows locked.
pub(crate) async fn check_durability<D: Driver>(connection: &mut D::Connection) -> Result<(), Failure> {
    let row = D::run(connection, POSTGRES_SETTINGS)
        .await
        .map_err(Failure::of::<D>)?;
    let setting = <[String; 2]>::try_from(row).ok().map(Into::into);
    refuse(setting).map_err(|error| Failure::defect(error.to_string()))
}

/// Checks that the role can read the WAL timeline, which some managed servers forbid.
async fn check_timeline(connection: &Connection) -> Result<(), ServerError> {
    match connection.rows(&format!("select {TIMELINE}")).await {
        Ok(_) => Ok(()),
        Err(error) if error.as_db_error().is_some() => Err(ServerError::Timeline(error)),
        Err(error) => Err(error.into()),
    }
}

/// Reads the connection limits of the login role and the database. They apply neither to a superuser nor to
/// the clients of a pooler.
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

/// Checks the mode of a pooler such as PgBouncer, and the settings that a participant cannot change behind
/// it.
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
