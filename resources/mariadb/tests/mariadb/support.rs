//! The suite's helpers, and those that only the tests on MariaDB and MySQL need.

use std::sync::{LazyLock, Mutex};

use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable as _};
use unanimo_harness::{Flavor, MariaDbServer, fresh_folder};
use unanimo_mariadb::{BoxError, ConnectError, ConnectionError};

pub(crate) use crate::suite::support::*;

/// The server of tests that need MariaDB, if the server under test is MySQL.
static MARIADB: LazyLock<Mutex<MariaDbServer>> =
    LazyLock::new(|| Mutex::new(start_mariadb(&[("max-connections", "1000")])));

/// The first value on MariaDB, the second on MySQL.
pub(crate) fn by_flavor<T>(mariadb: T, mysql: T) -> T {
    match Flavor::under_test() {
        Flavor::MariaDb => mariadb,
        Flavor::MySql => mysql,
    }
}

pub(crate) fn start_mariadb(settings: &[(&str, &str)]) -> MariaDbServer {
    MariaDbServer::start_as(Flavor::MariaDb, &fresh_folder(), settings).unwrap()
}

pub(crate) fn start_server(settings: &[(&str, &str)]) -> MariaDbServer {
    MariaDbServer::start(&fresh_folder(), settings).unwrap()
}

/// A script entry that makes the server close the connection, and fails with the error of a lost connection.
pub(crate) const LOSE_CONNECTION: &str = "lose the connection";

/// A script entry that drops the future of a statement before its reply.
pub(crate) const CANCEL: &str = "cancel";

/// A prefix for a script entry: drops a statement like [`CANCEL`], and then runs the rest of the entry
/// through the same borrow of the connection. The second statement clears the driver's flag for a cancelled
/// statement.
pub(crate) const CANCEL_THEN: &str = "cancel, then ";

/// A prefix for a script entry: runs the rest of the entry, reads two rows at most, and leaves the remaining
/// results unread.
pub(crate) const READ_PART_OF: &str = "read part of ";

/// A script entry that fails unless the previous statement has changed one row.
pub(crate) const EXPECT_ONE_ROW: &str = "expect one row";

/// Hides the type of an error, as `anyhow` does.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct Transparent(pub(crate) BoxError);

/// Kills the connection. MySQL reports only that it has interrupted the statement, and the next statement
/// finds the connection closed.
pub(crate) async fn lose_connection(connection: &mut Conn) -> Result<(), mysql_async::Error> {
    let killed = connection.query_drop("kill connection_id()").await;
    by_flavor(killed, connection.query_drop("do 0").await)
}

/// Connects. Retries if the server has not replied within five seconds, for example during a stall of the
/// machine.
pub(crate) async fn connect_with_retry<T, F>(connect: impl Fn() -> F) -> T
where
    F: Future<Output = Result<T, ConnectError>>,
{
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    loop {
        match connect().await {
            Err(ConnectError::Connection(ConnectionError::TimedOut))
                if tokio::time::Instant::now() < deadline => {}
            connected => return connected.unwrap(),
        }
    }
}

impl World {
    /// As [`new`](Self::new), on MariaDB even if the server under test is MySQL.
    pub(crate) async fn on_mariadb(name: &str) -> Self {
        if Flavor::under_test() == Flavor::MariaDb {
            return Self::new(name).await;
        }
        let url = || MARIADB.lock().unwrap().url("");
        let server = tokio::task::spawn_blocking(url).await.unwrap();
        Self::at(&server, name).await
    }

    pub(crate) async fn connect(&self) -> Conn {
        Conn::from_url(&self.url).await.unwrap()
    }

    pub(crate) async fn rows<R: FromRow + Send + 'static>(&self, query: &str) -> Vec<R> {
        self.connect().await.query(query).await.unwrap()
    }

    /// The prepared XA branches of this database, as XA ids in SQL.
    pub(crate) async fn xa_ids(&self) -> Vec<String> {
        let listed: Vec<(i64, usize, usize, String)> = self.rows("xa recover").await;
        let suffix = format!("/{}", self.name);
        let own = listed.iter().filter(|(.., id)| id.ends_with(&suffix));
        own.map(|(_, length, _, id)| format!("'{}','{}'", &id[..*length], &id[*length..]))
            .collect()
    }
}
