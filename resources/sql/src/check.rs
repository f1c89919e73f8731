//! Refuses a server that could lose a commit that it has confirmed, or keep changes that were rolled back.
//!
//! Every user of the layer relies on both: a participant's vote, an acknowledged message and a stored
//! response each promise that a commit stays. What a session can override, such as PostgreSQL's
//! `synchronous_commit`, is overridden instead. A service that accepts the loss, as on a test server, names
//! the setting or the table in the environment variable [`ACCEPT`].
//!
//! A server that is too old for the library's statements is refused, too, and cannot be accepted.

use std::sync::atomic::{AtomicBool, Ordering};

use thiserror::Error;

use crate::schema::{Catalog, Schema, check_existing};
use crate::sql::{BoxError, Dialect};
use crate::version::OldestVersions;
use crate::wrong_setting::{WrongSetting, join_settings};

/// The environment variable with the settings and tables that the check lets pass, separated by commas.
pub const ACCEPT: &str = "UNANIMO_ACCEPT_DATA_LOSS";

/// Returns the name and the value of each unsafe setting of PostgreSQL.
pub const POSTGRES_SETTINGS: &str = "select 'fsync', 'off' where current_setting('fsync') = 'off'";

/// The same for MariaDB and MySQL. The value 3 syncs even more often than 1.
pub const MARIADB_SETTINGS: &str = "select 'innodb_flush_log_at_trx_commit', concat(@@innodb_flush_log_at_trx_commit) from dual \
     where @@innodb_flush_log_at_trx_commit not in (1, 3) \
     union all select 'sync_binlog', concat(@@sync_binlog) from dual where @@log_bin and @@sync_binlog <> 1";

/// Returns the name and the engine of each table in the session's database that a rollback does not restore.
pub const MARIADB_TABLES: &str = "select table_name, engine from information_schema.tables where table_schema = database() \
     and table_type in ('BASE TABLE', 'SYSTEM VERSIONED') and engine <> 'InnoDB' order by table_name";

const POSTGRES_VERSION: &str = "select current_setting('server_version')";

/// A proxy may answer a plain `select version()` itself.
const MARIADB_VERSION: &str = "select concat(version())";

/// The settings that the queries of unsafe settings return, each with its consequence and its remedy.
const REMEDIES: [(&str, &str); 3] = [
    (
        "fsync",
        "a power failure loses commits. Run `alter system set fsync = on` and `select pg_reload_conf()`",
    ),
    (
        "innodb_flush_log_at_trx_commit",
        "a power failure loses commits. Run `set global innodb_flush_log_at_trx_commit = 1`, and set it in the server's configuration",
    ),
    (
        "sync_binlog",
        "after a power failure the server rolls back transactions that are missing from the binary log. Run `set global sync_binlog = 1`, \
         and set it in the server's configuration",
    ),
];

/// The server is refused.
#[derive(Debug, Error)]
#[error("unsupported server settings: {}", join_settings(.0))]
pub struct UnsafeServer(pub Vec<WrongSetting>);

/// The check of the servers that one pool connects to. After a failover that is another server, so each
/// connection checks the settings. The version and the tables are checked until they have passed once,
/// because listing tables is slow in a large database.
#[derive(Default)]
pub struct ServerCheck {
    /// The versions that the pool's user needs, and whether the server has met them.
    oldest: Vec<OldestVersions>,
    is_recent: AtomicBool,
    has_safe_tables: AtomicBool,
    /// The library's own tables that the pool's user needs, and whether all of them exist and have passed.
    own_tables: &'static [&'static Schema],
    has_own_tables: AtomicBool,
}

impl ServerCheck {
    /// A check that includes the version which the user of this group of tables needs, but not the tables.
    pub fn with_version_for(group: &Schema) -> Self {
        Self {
            oldest: vec![group.oldest],
            ..Self::default()
        }
    }

    /// A check that includes these [tables of the library](crate::schema::check), and the version which their
    /// user needs.
    pub fn with_tables(own_tables: &'static [&'static Schema]) -> Self {
        Self {
            oldest: own_tables.iter().map(|group| group.oldest).collect(),
            own_tables,
            ..Self::default()
        }
    }

    /// Checks the server of a new connection.
    ///
    /// # Errors
    ///
    /// [`UnsafeServer`] or [`TableError`](crate::schema::TableError), or a query has failed.
    pub async fn run(&self, sql: &mut impl Catalog) -> Result<(), BoxError> {
        // First, because an old server may not understand the other queries.
        self.check_version(sql).await?;
        let mut rows = Vec::new();
        if sql.dialect() == Dialect::Postgres {
            rows.extend(sql.texts(POSTGRES_SETTINGS).await?);
        } else {
            rows.extend(sql.texts(MARIADB_SETTINGS).await?);
            if !self.has_safe_tables.load(Ordering::Relaxed) {
                rows.extend(sql.texts(MARIADB_TABLES).await?);
            }
        }
        refuse(
            rows.iter()
                .filter_map(|row| row.first().cloned().zip(row.get(1).cloned())),
        )?;
        self.has_safe_tables.store(true, Ordering::Relaxed);
        if !self.own_tables.is_empty() && !self.has_own_tables.load(Ordering::Relaxed) {
            // Boxed, because every caller's future would contain this large one.
            let is_complete = Box::pin(check_existing(sql, self.own_tables)).await?;
            self.has_own_tables.fetch_or(is_complete, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn check_version(&self, sql: &mut impl Catalog) -> Result<(), BoxError> {
        if self.oldest.is_empty() || self.is_recent.load(Ordering::Relaxed) {
            return Ok(());
        }
        let dialect = sql.dialect();
        let query = match dialect {
            Dialect::Postgres => POSTGRES_VERSION,
            Dialect::MariaDb => MARIADB_VERSION,
        };
        // Only a version that is known to be too old is refused.
        let Some(version) = sql.texts(query).await?.concat().pop() else {
            return Ok(());
        };
        // From the end, because a later group builds on the earlier ones, and needs at least their versions.
        let mut groups = self.oldest.iter().rev();
        if let Some(too_old) = groups.find_map(|oldest| oldest.judge(dialect, &version)) {
            return Err(UnsafeServer(vec![too_old]).into());
        }
        self.is_recent.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Judges the rows of this module's queries, for a caller that runs them itself.
///
/// # Errors
///
/// A row is not named in [`ACCEPT`].
pub fn refuse(rows: impl IntoIterator<Item = (String, String)>) -> Result<(), UnsafeServer> {
    refuse_unless(&std::env::var(ACCEPT).unwrap_or_default(), rows)
}

/// Whether [`ACCEPT`] names this setting or table.
pub fn is_accepted(name: &str) -> bool {
    is_listed(&std::env::var(ACCEPT).unwrap_or_default(), name)
}

fn is_listed(accepted: &str, name: &str) -> bool {
    // An environment file may have left its quotes around the list.
    accepted
        .split(',')
        .any(|one| one.trim().trim_matches(['"', '\'']) == name)
}

fn refuse_unless(
    accepted: &str,
    rows: impl IntoIterator<Item = (String, String)>,
) -> Result<(), UnsafeServer> {
    let refused = rows.into_iter().filter(|(name, _)| !is_listed(accepted, name));
    let wrong: Vec<WrongSetting> = refused.map(|(name, value)| explain(&name, value)).collect();
    match wrong.is_empty() {
        true => Ok(()),
        false => Err(UnsafeServer(wrong)),
    }
}

fn explain(name: &str, value: String) -> WrongSetting {
    let accept = format!("To accept this, add {name} to the environment variable {ACCEPT}");
    match REMEDIES.iter().find(|(setting, _)| *setting == name) {
        Some((name, remedy)) => WrongSetting {
            name,
            value,
            remedy: format!("{remedy}. {accept}"),
        },
        None => WrongSetting {
            name: "engine",
            value: format!("{value} for the table {name}"),
            remedy: format!(
                "a rollback keeps its changes. Run `alter table {name} engine = InnoDB`. {accept}"
            ),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{CONSUMER, HTTP, OUTBOX, SAGAS};
    use crate::sql::{Sql, Value};

    #[test]
    fn a_list_in_quotes_accepts_each_of_its_names() {
        for name in ["fsync", "stock"] {
            assert!(is_listed("\"fsync, stock\"", name), "{name}");
        }
    }

    /// A server that answers only the question for its version.
    struct OldServer(Dialect, &'static str);

    impl Sql for OldServer {
        fn dialect(&self) -> Dialect {
            self.0
        }

        async fn execute(&mut self, _: &'static str, _: &[Value<'_>]) -> Result<u64, BoxError> {
            Err("syntax error".into())
        }
    }

    impl Catalog for OldServer {
        async fn texts(&mut self, query: &'static str) -> Result<Vec<Vec<String>>, BoxError> {
            match [POSTGRES_VERSION, MARIADB_VERSION].contains(&query) {
                true => Ok(vec![vec![self.1.to_owned()]]),
                false => Err("syntax error".into()),
            }
        }
    }

    #[tokio::test]
    async fn an_old_server_is_refused_by_its_version() {
        static OF_SAGAS: [&Schema; 2] = [&CONSUMER, &SAGAS];
        static OF_HTTP: [&Schema; 1] = [&HTTP];
        for (check, mut server, expected) in [
            (
                ServerCheck::with_version_for(&OUTBOX),
                OldServer(Dialect::Postgres, "12.22"),
                "server_version is 12.22: use PostgreSQL 13 or later",
            ),
            (
                ServerCheck::with_tables(&OF_SAGAS),
                OldServer(Dialect::Postgres, "9.6.24"),
                "server_version is 9.6.24: use PostgreSQL 13 or later",
            ),
            (
                ServerCheck::with_tables(&OF_HTTP),
                OldServer(Dialect::MariaDb, "5.7.44"),
                "version is 5.7.44: use MariaDB 10.6 or later, or MySQL 8.0 or later",
            ),
        ] {
            let error = check.run(&mut server).await.err().map(|error| error.to_string());
            assert_eq!(error, Some(format!("unsupported server settings: {expected}")));
        }
    }

    #[test]
    fn only_what_is_named_is_accepted() {
        let rows = [("sync_binlog", "0"), ("log", "Aria"), ("log2", "MyISAM")];
        for (accepted, expected) in [
            (
                "",
                &["0", "Aria for the table log", "MyISAM for the table log2"][..],
            ),
            ("log", &["0", "MyISAM for the table log2"]),
            ("log2, sync_binlog", &["Aria for the table log"]),
            ("log,log2,sync_binlog", &[]),
        ] {
            let rows = rows.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let wrong = refuse_unless(accepted, rows)
                .err()
                .map_or_else(Vec::new, |error| error.0);
            let values: Vec<&str> = wrong.iter().map(|setting| &*setting.value).collect();
            assert_eq!(values, expected, "{accepted}");
        }
    }
}
