//! The commands of an administrator at a database server.

use std::time::{Duration, Instant};

use unanimo_core::TransactionId;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Conn};
use unanimo_postgres::tokio_postgres::{self, NoTls, SimpleQueryMessage};

use super::foreign_connections::ForeignConnections;
use super::{Database, DatabaseError, DatabaseServer, Product};
use crate::cluster::error::QueryError;

/// Timeout of a statement.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long MariaDB may take to detach a prepared transaction from a connection that has already left the
/// process list.
const DETACH_DELAY: Duration = Duration::from_millis(200);

/// MariaDB's code for too many connections.
const TOO_MANY_CONNECTIONS: u16 = 1040;
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A row of a query, with its columns as text.
pub type Row = Vec<Option<String>>;

impl Database {
    /// Drops a database user that the participant logged in as earlier.
    pub fn drop_user(&self, user: &str) -> Result<(), DatabaseError> {
        let statement = match self.product() {
            Product::Postgres => format!("drop role {user}"),
            Product::Mariadb => format!("drop user {user}"),
        };
        self.query(&statement).map(drop)
    }

    /// The number of connections of the participant's current database user.
    pub fn count_connections(&self) -> Result<usize, DatabaseError> {
        let user = self.user();
        let list = match self.product() {
            Product::Postgres => format!("select pid from pg_stat_activity where usename = '{user}'"),
            Product::Mariadb => {
                format!("select id from information_schema.processlist where user = '{user}'")
            }
        };
        Ok(self.query(&list)?.len())
    }

    /// Terminates the participant's connections, and returns their number.
    pub fn end_connections(&self) -> Result<usize, DatabaseError> {
        let user = self.user();
        match self.product() {
            Product::Postgres => {
                let end = format!(
                    "select pg_terminate_backend(pid) from pg_stat_activity where usename = '{user}'"
                );
                Ok(self.query(&end)?.len())
            }
            Product::Mariadb => {
                let count = self.count_connections()?;
                self.query(&format!("kill user {user}"))?;
                Ok(count)
            }
        }
    }

    /// Occupies all free connections that the server grants to ordinary users, until the returned value is
    /// closed.
    pub fn take_connections(&self) -> Result<ForeignConnections, DatabaseError> {
        let url = match &self.server {
            DatabaseServer::Postgres(server) => server.url("postgres").replacen("postgres@", "guest@", 1),
            DatabaseServer::MariaDb(server) => server.url("").replacen("root@", "guest@", 1),
        };
        Ok(ForeignConnections::open(self.product(), url)?)
    }

    /// Rolls back a prepared transaction by hand. False if the server does not have it prepared.
    pub fn roll_back(&self, transaction: TransactionId) -> Result<bool, DatabaseError> {
        let deadline = Instant::now() + TIMEOUT;
        match self.product() {
            Product::Postgres => {
                let find =
                    format!("select gid from pg_prepared_xacts where position('{transaction}' in gid) > 0");
                loop {
                    let Some(gid) = first_text(&self.query(&find)?, 0) else {
                        return Ok(false);
                    };
                    match self.query(&format!("rollback prepared '{gid}'")) {
                        Ok(_) => return Ok(true),
                        // Retries until the deadline, because the rollback fails while the participant is
                        // committing the transaction.
                        Err(error) if Instant::now() > deadline => return Err(error),
                        Err(_) => {}
                    }
                }
            }
            Product::Mariadb => {
                let Some(id) = self.xa_id(transaction)? else {
                    return Ok(false);
                };
                // While the connection that prepared the transaction is open, no other connection can roll it
                // back.
                self.close_connections(deadline)?;
                // The server detaches the transaction in two steps, and a rollback between them has no
                // effect.
                std::thread::sleep(DETACH_DELAY);
                while let Err(error) = self.query(&format!("xa rollback {id}")) {
                    if self.xa_id(transaction)?.is_none() {
                        return Ok(false);
                    }
                    if Instant::now() > deadline {
                        return Err(error);
                    }
                }
                Ok(true)
            }
        }
    }

    /// Ends the participant's connections to MariaDB, and waits until they have left the process list.
    fn close_connections(&self, deadline: Instant) -> Result<(), DatabaseError> {
        let list = "select id from information_schema.processlist";
        let open = self.query(&format!("{list} where user = '{}'", self.user()))?;
        let open: Vec<String> = open.iter().filter_map(|row| row.first()?.clone()).collect();
        self.end_connections()?;
        let list = format!("{list} where id in ({})", open.join(", "));
        while !open.is_empty() && !self.query(&list)?.is_empty() {
            if Instant::now() > deadline {
                return Err(DatabaseError::Query(
                    "terminated connections did not close before the deadline".into(),
                ));
            }
        }
        Ok(())
    }

    /// The id of a prepared transaction at MariaDB, as SQL.
    fn xa_id(&self, transaction: TransactionId) -> Result<Option<String>, DatabaseError> {
        // The server lists ids in hexadecimal.
        let bytes = transaction.to_string().into_bytes();
        let name: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        let rows = self.query("xa recover format = 'SQL'")?;
        let mut ids = rows.into_iter().filter_map(|row| row.into_iter().nth(3)?);
        Ok(ids.find(|id| id.to_lowercase().contains(&name)))
    }

    /// Removes the committed effects of a transaction that changed only this cell.
    pub fn remove(&self, transaction: TransactionId, cell: &str) -> Result<(), DatabaseError> {
        let effect = format!("delete from effects where transaction = '{transaction}'");
        self.query(&format!("{effect}; delete from cells where name = '{cell}'"))
            .map(drop)
    }

    /// Runs statements as the administrator, on a connection of their own, and returns the rows. At most one
    /// may be a query. Blocks.
    pub fn query(&self, sql: &str) -> Result<Vec<Row>, DatabaseError> {
        match &self.server {
            DatabaseServer::Postgres(server) => run_blocking(query_postgres(&server.url("postgres"), sql)),
            DatabaseServer::MariaDb(server) => run_blocking(query_mariadb(&server.url("main"), sql)),
        }
    }
}

fn first_text(rows: &[Row], column: usize) -> Option<String> {
    rows.first()?.get(column)?.clone()
}

/// Runs a query on a thread of its own, because the calling thread may already be inside a tokio runtime. The
/// thread inherits the network namespace.
fn run_blocking(
    query: impl Future<Output = Result<Vec<Row>, QueryError>> + Send,
) -> Result<Vec<Row>, DatabaseError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async { tokio::time::timeout(TIMEOUT, query).await? })
    };
    let ended = std::thread::scope(|scope| scope.spawn(run).join());
    match ended {
        Ok(rows) => rows.map_err(DatabaseError::Query),
        Err(panic) => std::panic::resume_unwind(panic),
    }
}

async fn query_postgres(url: &str, sql: &str) -> Result<Vec<Row>, QueryError> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    // The connection task ends when the client is dropped. Its errors surface in the client's calls.
    tokio::spawn(connection);
    let messages = client.simple_query(sql).await?.into_iter();
    let rows = messages.filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => {
            let columns = 0..row.len();
            Some(columns.map(|column| row.get(column).map(str::to_owned)).collect())
        }
        _ => None,
    });
    Ok(rows.collect())
}

async fn query_mariadb(url: &str, sql: &str) -> Result<Vec<Row>, QueryError> {
    let mut connection = loop {
        match Conn::from_url(url).await {
            // Retries, because another client's login occupies the slot reserved for administrators until the
            // server refuses it.
            Err(mysql_async::Error::Server(refused)) if refused.code == TOO_MANY_CONNECTIONS => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            connected => break connected?,
        }
    };
    let rows: Vec<mysql_async::Row> = connection.query(sql).await?;
    connection.disconnect().await?;
    let text = |value| mysql_async::from_value::<Option<String>>(value);
    let rows = rows
        .into_iter()
        .map(|row| row.unwrap().into_iter().map(text).collect());
    Ok(rows.collect())
}
