//! Options of a relay, and the errors at its start.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;
use unanimo_sql::spelling::recognize;
use unanimo_sql::{BoxError, Dialect};
use unanimo_values::error_chain;

/// Options of a relay. Start from [`RelayOptions::new`] and change fields.
#[derive(Clone)]
pub struct RelayOptions {
    /// The connection string of the service's database, as `unanimo-postgres` and `unanimo-mariadb` take it:
    /// `postgres://…` or `mariadb://…`. A server on another machine needs a certificate for its host name,
    /// unless the connection string disables this check.
    pub url: String,
    /// The name of the service, which is the source of its messages.
    pub source: String,
    /// A file with the database's password, read for each new connection, so that a changed one needs no
    /// restart. Default none.
    pub password_file: Option<PathBuf>,
    /// A file with the trusted CA certificates (PEM), for MariaDB. On PostgreSQL, set `sslrootcert` in the
    /// connection string instead. Default: the system trust store.
    pub issuers: Option<PathBuf>,
    /// Maximum number of unconfirmed messages at the broker, each with a different key. Default 256.
    pub in_flight: usize,
    /// Reads new messages as soon as logical replication reports their commit, within milliseconds, instead
    /// of polling. PostgreSQL needs `wal_level = logical`, and the role needs the attribute `REPLICATION`.
    /// While replication is unavailable, the relay polls. Default false.
    pub follow_log: bool,
    /// Polling interval while logical replication is active.
    #[doc(hidden)]
    pub log_pause: Duration,
}

impl RelayOptions {
    /// Options with the defaults.
    pub fn new(url: impl Into<String>, source: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            source: source.into(),
            password_file: None,
            issuers: None,
            in_flight: 256,
            follow_log: false,
            log_pause: Duration::from_secs(1),
        }
    }

    pub(crate) fn is_mariadb(&self) -> bool {
        matches!(recognize(&self.url), Ok((Dialect::MariaDb, _)))
    }

    #[cfg(not(all(feature = "mariadb", feature = "postgres")))]
    pub(crate) fn not_compiled(&self) -> RelayError {
        let (database, feature) = match self.is_mariadb() {
            true => ("MariaDB", "mariadb"),
            false => ("PostgreSQL", "postgres"),
        };
        RelayError::NotCompiled { database, feature }
    }
}

impl fmt::Debug for RelayOptions {
    /// The URL is left out, because it may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RelayOptions")
            .field("source", &self.source)
            .field("password_file", &self.password_file)
            .field("issuers", &self.issuers)
            .field("in_flight", &self.in_flight)
            .field("follow_log", &self.follow_log)
            .finish_non_exhaustive()
    }
}

/// The relay cannot start.
#[derive(Debug, Error)]
pub enum RelayError {
    /// The broker's address or options are unusable.
    #[error("cannot use the broker: {problem}")]
    Broker {
        /// The cause and its remedy.
        problem: String,
    },
    /// This program was compiled without the feature for the database.
    #[error(
        "this program has no relay for {database}: compile unanimo-messages with the feature `{feature}`"
    )]
    NotCompiled {
        /// The name of the database product that has no relay.
        database: &'static str,
        /// The Cargo feature to enable.
        feature: &'static str,
    },
    /// The source is empty, too long, or has a control character, so that no consumer could read the
    /// messages.
    #[error("the source {problem}: set it to the name of the service")]
    Source {
        /// A description of the problem, including the limit.
        problem: String,
    },
    /// [`follow_log`](RelayOptions::follow_log) is set for MariaDB.
    #[error("logical replication needs PostgreSQL: leave out follow_log for MariaDB")]
    NoLog,
    /// The connection string points to a pooler, but the relay needs a dedicated session.
    #[error(
        "the connection string leads to a pooler, but the relay needs a dedicated session: connect to the server directly"
    )]
    Pooled,
    /// The connection string is wrong, or the database cannot be reached.
    #[error("{}", error_chain(&**.0))]
    Database(BoxError),
}
