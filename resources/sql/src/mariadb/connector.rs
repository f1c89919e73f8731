//! Connections outside of distributed transactions, with a participant's connection string.

use std::path::{Path, PathBuf};

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;

use super::connection_string::{ConnectError, parse};
use super::target::{ConnectionError, DEFAULTS, Target};
use crate::database_pool::with_default_timeout;
use crate::sql::BoxError;

/// Enables autocommit, whatever the server's default is. Also sets an idle timeout, so that the server ends
/// the transaction of a client whose machine or network has failed. Otherwise the transaction would keep its
/// locks for hours, until TCP times out.
const SETTINGS: &str = "set autocommit = 1 \
     /*M! , idle_transaction_timeout = if(@@idle_transaction_timeout = 0, 300, @@idle_transaction_timeout) */ \
     /*!80000 , wait_timeout = cast(least(@@wait_timeout, 300) as unsigned) */";

/// Avoids `''`, which an `sql_mode` may turn into null.
const HAS_INIT_CONNECT: &str = "select coalesce(octet_length(@@init_connect), 0) > 0";

/// Opens connections for a service's own SQL, such as its migrations. It connects like a participant: with
/// TLS to remote servers, and with the current password and certificates. The driver's `Conn::from_url` uses
/// plain text by default, and refuses `mariadb:` and `ssl_ca`.
pub struct Connector {
    target: Target,
}

/// Identifies a session by a named lock that it holds. A connection id does not suffice, because after a
/// server restart or a failover it may belong to another session.
#[doc(hidden)]
#[derive(Clone, Copy)]
pub struct SessionKey(u128);

impl SessionKey {
    fn lock(self) -> String {
        format!("'unanimo_session/{:032x}'", self.0)
    }

    /// The statements that set up the session with this key.
    fn settings(self) -> String {
        format!("{SETTINGS}; do get_lock({}, 0)", self.lock())
    }

    /// Resets the session with this key, and sets it up again. False if the session is not the same as after
    /// a login: the server runs `init_connect` only then.
    pub(crate) async fn reset(self, connection: &mut Conn) -> Result<bool, mysql_async::Error> {
        if connection.query_first(HAS_INIT_CONNECT).await? == Some(true) || !connection.reset().await? {
            return Ok(false);
        }
        connection
            .query_drop(format!("{DEFAULTS}; {}", self.settings()))
            .await?;
        Ok(true)
    }
}

impl Connector {
    /// Parses the connection string. The arguments mean the same as in `MariaDbOptions`.
    ///
    /// # Errors
    ///
    /// The connection string is wrong, or a certificate cannot be used.
    pub fn new(
        url: &str,
        issuers: Option<&Path>,
        password_file: Option<PathBuf>,
    ) -> Result<Self, ConnectError> {
        let (target, _) = parse(url, issuers, password_file)?;
        Ok(Self { target })
    }

    /// A new connection with autocommit. Unless the server has its own `idle_transaction_timeout`, it closes
    /// the connection if a transaction is idle for five minutes. MySQL lacks that setting, and closes any
    /// connection that is idle for so long.
    ///
    /// # Errors
    ///
    /// The server cannot be reached, or refuses the login.
    pub async fn connect(&self) -> Result<Conn, ConnectionError> {
        self.target.connect_with(SETTINGS).await
    }

    /// A new connection with autocommit, and the key for [`kill`](Self::kill).
    #[doc(hidden)]
    pub async fn connect_killable(&self) -> Result<(Conn, SessionKey), ConnectionError> {
        let key = SessionKey(rand::random());
        Ok((self.target.connect_with(&key.settings()).await?, key))
    }

    /// Kills a session from a new connection. Returns an error if the session has already ended.
    #[doc(hidden)]
    pub async fn kill(&self, key: SessionKey) -> Result<(), BoxError> {
        let mut connection = self.target.connect().await?;
        let kill = format!("kill is_used_lock({})", key.lock());
        with_default_timeout(async { Ok(connection.query_drop(kill).await?) }).await
    }
}
