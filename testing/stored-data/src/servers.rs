//! The database servers, and plain SQL on them.

use std::path::Path;

use mysql_async::prelude::Queryable as _;
use tempfile::TempDir;
use tokio_postgres::{NoTls, SimpleQueryMessage};
use unanimo_harness::{MariaDbServer, PostgresServer};

/// A temporary folder for servers and data folders. Also turns on the libraries' warnings, which explain a
/// failure.
pub(crate) fn scratch() -> TempDir {
    let log = tracing_subscriber::fmt().with_env_filter("warn");
    let _ = log.with_ansi(false).with_test_writer().try_init();
    TempDir::new().unwrap()
}

pub(crate) enum Server {
    Postgres(PostgresServer),
    MariaDb(MariaDbServer),
}

impl Server {
    pub(crate) fn postgres(parent: &Path) -> Self {
        let settings = [("max_prepared_transactions", "200"), ("max_connections", "400")];
        Self::Postgres(PostgresServer::start(&parent.join("postgres"), &settings).unwrap())
    }

    pub(crate) fn mariadb(parent: &Path) -> Self {
        let settings = [("max-connections", "400")];
        Self::MariaDb(MariaDbServer::start(&parent.join("mariadb"), &settings).unwrap())
    }

    /// The name of the server's dump.
    pub(crate) fn file(&self) -> &'static str {
        match self {
            Self::Postgres(_) => "postgres.sql",
            Self::MariaDb(_) => "mariadb.sql",
        }
    }

    pub(crate) fn url(&self) -> String {
        match self {
            Self::Postgres(server) => server.url("postgres"),
            Self::MariaDb(server) => server.url("main"),
        }
    }

    /// Runs statements in a session of their own, and returns their rows as text.
    pub(crate) async fn query(&self, statements: &str) -> Vec<Vec<Option<Vec<u8>>>> {
        let mut rows = Vec::new();
        if let Self::Postgres(_) = self {
            let (client, connection) = tokio_postgres::connect(&self.url(), NoTls).await.unwrap();
            tokio::spawn(connection);
            for message in client.simple_query(statements).await.unwrap() {
                if let SimpleQueryMessage::Row(row) = message {
                    rows.push(
                        (0..row.len())
                            .map(|index| row.get(index).map(Vec::from))
                            .collect(),
                    );
                }
            }
            return rows;
        }
        let options = mysql_async::OptsBuilder::from_opts(self.url().as_str()).prefer_socket(false);
        let mut connection = mysql_async::Conn::new(options).await.unwrap();
        let mut results = connection.query_iter(statements).await.unwrap();
        while !results.is_empty() {
            for row in results.collect::<mysql_async::Row>().await.unwrap() {
                rows.push(row.unwrap().into_iter().map(mysql_async::from_value).collect());
            }
        }
        connection.disconnect().await.unwrap();
        rows
    }

    /// One column of a query's rows.
    pub(crate) async fn column(&self, query: &str, index: usize) -> Vec<String> {
        let rows = self.query(query).await.into_iter();
        rows.map(|mut row| String::from_utf8(row.swap_remove(index).unwrap()).unwrap())
            .collect()
    }

    /// The ids of the prepared transactions, as SQL.
    pub(crate) async fn prepared(&self) -> Vec<String> {
        match self {
            Self::Postgres(_) => {
                let ids = "select quote_literal(gid) from pg_prepared_xacts order by gid";
                self.column(ids, 0).await
            }
            Self::MariaDb(_) => self.column("xa recover format = 'SQL'", 3).await,
        }
    }

    /// The service's committed effects that begin with `prefix`, without it, sorted.
    #[cfg(test)]
    pub(crate) async fn effects(&self, prefix: &str) -> Vec<String> {
        let all = self.column("select effect from effects", 0).await;
        let matching = all.iter().filter_map(|effect| effect.strip_prefix(prefix));
        let mut effects: Vec<String> = matching.map(str::to_owned).collect();
        effects.sort();
        effects
    }
}
