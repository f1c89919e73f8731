//! The database servers, and plain SQL on them.

use std::path::Path;

use mysql_async::prelude::Queryable as _;
use tempfile::TempDir;
use tokio_postgres::{NoTls, SimpleQueryMessage};
use unanimo_harness::{Flavor, MariaDbServer, PostgresServer};

/// A temporary folder for servers and data folders. Also turns on the libraries' warnings, which explain a
/// failure.
pub(crate) fn scratch() -> TempDir {
    let log = tracing_subscriber::fmt().with_env_filter("warn");
    let _ = log.with_ansi(false).with_test_writer().try_init();
    TempDir::new().unwrap()
}

/// The name of a flavor in the paths of a release's files.
pub(crate) fn name_of(flavor: Flavor) -> &'static str {
    match flavor {
        Flavor::MariaDb => "mariadb",
        Flavor::MySql => "mysql",
    }
}

/// A user without a password, and a database.
#[derive(Clone, Copy)]
pub(crate) struct Login<'a> {
    pub(crate) user: &'a str,
    pub(crate) database: &'a str,
}

pub(crate) enum Server {
    Postgres(PostgresServer),
    /// MariaDB or MySQL.
    MariaDb(MariaDbServer),
}

pub(crate) enum Session {
    Postgres(tokio_postgres::Client),
    MariaDb(mysql_async::Conn),
}

type Rows = Vec<Vec<Option<Vec<u8>>>>;

impl Session {
    /// Runs statements, and returns their rows as text.
    pub(crate) async fn query(&mut self, statements: &str) -> Rows {
        let mut rows = Vec::new();
        match self {
            Self::Postgres(client) => {
                for message in client.simple_query(statements).await.unwrap() {
                    if let SimpleQueryMessage::Row(row) = message {
                        rows.push(
                            (0..row.len())
                                .map(|index| row.get(index).map(Vec::from))
                                .collect(),
                        );
                    }
                }
            }
            Self::MariaDb(connection) => {
                let mut results = connection.query_iter(statements).await.unwrap();
                while !results.is_empty() {
                    for row in results.collect::<mysql_async::Row>().await.unwrap() {
                        rows.push(row.unwrap().into_iter().map(mysql_async::from_value).collect());
                    }
                }
            }
        }
        rows
    }

    pub(crate) async fn close(self) {
        if let Self::MariaDb(connection) = self {
            connection.disconnect().await.unwrap();
        }
    }
}

pub(crate) fn text(value: Option<Vec<u8>>) -> String {
    String::from_utf8(value.unwrap()).unwrap()
}

impl Server {
    pub(crate) fn postgres(parent: &Path) -> Self {
        let settings = [
            ("max_prepared_transactions", "200"),
            ("max_connections", "400"),
            // Its `analyze` could take the transaction id that a dump needs for a ticket.
            ("autovacuum", "off"),
        ];
        Self::Postgres(PostgresServer::start(&parent.join("postgres"), &settings).unwrap())
    }

    pub(crate) fn mariadb(parent: &Path, flavor: Flavor) -> Self {
        let settings = [("max-connections", "400")];
        Self::MariaDb(MariaDbServer::start_as(flavor, &parent.join("mariadb"), &settings).unwrap())
    }

    pub(crate) fn is_mysql(&self) -> bool {
        matches!(self, Self::MariaDb(server) if server.flavor() == Flavor::MySql)
    }

    /// The name of the server's dump.
    pub(crate) fn file(&self) -> String {
        match self {
            Self::Postgres(_) => "postgres.sql".to_owned(),
            Self::MariaDb(server) => format!("{}.sql", name_of(server.flavor())),
        }
    }

    /// The administrator, in the database of the service that is written in Rust.
    pub(crate) fn admin(&self) -> Login<'static> {
        let (user, database) = match self {
            Self::Postgres(_) => ("postgres", "postgres"),
            Self::MariaDb(_) => ("root", "main"),
        };
        Login { user, database }
    }

    pub(crate) fn url(&self) -> String {
        self.url_of(self.admin())
    }

    pub(crate) fn url_of(&self, Login { user, database }: Login<'_>) -> String {
        match self {
            Self::Postgres(server) => format!("postgres://{user}@{}/{database}", server.address()),
            Self::MariaDb(server) => format!("mysql://{user}@{}/{database}", server.address()),
        }
    }

    pub(crate) async fn connect(&self, login: Login<'_>) -> Session {
        let url = self.url_of(login);
        if let Self::Postgres(_) = self {
            let (client, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
            tokio::spawn(connection);
            return Session::Postgres(client);
        }
        let options = mysql_async::OptsBuilder::from_opts(url.as_str()).prefer_socket(false);
        Session::MariaDb(mysql_async::Conn::new(options).await.unwrap())
    }

    /// Runs statements in a session of their own, and returns their rows as text.
    pub(crate) async fn query_as(&self, login: Login<'_>, statements: &str) -> Rows {
        let mut session = self.connect(login).await;
        let rows = session.query(statements).await;
        session.close().await;
        rows
    }

    pub(crate) async fn query(&self, statements: &str) -> Rows {
        self.query_as(self.admin(), statements).await
    }

    /// One column of a query's rows.
    pub(crate) async fn column(&self, query: &str, index: usize) -> Vec<String> {
        let rows = self.query(query).await.into_iter();
        rows.map(|mut row| text(row.swap_remove(index))).collect()
    }

    /// The ids of the prepared transactions, as SQL.
    pub(crate) async fn prepared(&self) -> Vec<String> {
        match self {
            Self::Postgres(_) => {
                let ids = "select quote_literal(gid) from pg_prepared_xacts order by gid";
                self.column(ids, 0).await
            }
            Self::MariaDb(_) => {
                let id = |row: Vec<Option<Vec<u8>>>| {
                    let [format, length, _, id] = row.try_into().unwrap();
                    let id = id.unwrap();
                    let (global, branch) = id.split_at(text(length).parse().unwrap());
                    format!(
                        "x'{}', x'{}', {}",
                        hex::encode(global),
                        hex::encode(branch),
                        text(format)
                    )
                };
                self.query("xa recover").await.into_iter().map(id).collect()
            }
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
