//! The commands of an administrator at a database server.

use std::time::{Duration, Instant};

use unanimo_core::TransactionId;
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Conn};
use unanimo_postgres::tokio_postgres::{self, NoTls, SimpleQueryMessage};

use super::foreign_connections::ForeignConnections;
use super::{Database, DatabaseError, DatabaseServer, Product, SERVICE};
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
            Product::Mariadb | Product::Mysql => format!("drop user {user}"),
        };
        self.query(&statement).map(drop)
    }

    /// Gives the tables and routines of the agents' earlier user to the current one, as the agent's manual
    /// says. On MariaDB and MySQL the new agents do that.
    pub fn take_over_from(&self, earlier: &str) -> Result<(), DatabaseError> {
        if self.product() != Product::Postgres {
            return Ok(());
        }
        let reassign = format!(
            "begin; set local lock_timeout = '1s'; reassign owned by {earlier} to {}; drop owned by {earlier}; commit",
            self.user()
        );
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.query(&reassign) {
                Err(_) if Instant::now() < deadline => {}
                ended => return ended.map(drop),
            }
        }
    }

    /// The number of connections of the participant's current database user.
    pub fn count_connections(&self) -> Result<usize, DatabaseError> {
        let user = self.user();
        let list = match self.product() {
            Product::Postgres => format!("select pid from pg_stat_activity where usename = '{user}'"),
            Product::Mariadb | Product::Mysql => {
                format!("select id from information_schema.processlist where user = '{user}'")
            }
        };
        Ok(self.query(&list)?.len())
    }

    /// Terminates the connections of the participant and its service, and returns their number.
    pub fn end_connections(&self) -> Result<usize, DatabaseError> {
        let user = self.user();
        let users = format!("('{user}', '{SERVICE}')");
        let list = format!("select id from information_schema.processlist where user in {users}");
        match self.product() {
            Product::Postgres => {
                let end = format!(
                    "select pg_terminate_backend(pid) from pg_stat_activity where usename in {users}"
                );
                Ok(self.query(&end)?.len())
            }
            Product::Mariadb => {
                let count = self.query(&list)?.len();
                self.query(&format!("kill user {user}; kill user {SERVICE}"))?;
                Ok(count)
            }
            Product::Mysql => {
                // The kill fails for a connection that has ended meanwhile.
                let ids = self.query(&list)?.into_iter().flatten().flatten();
                Ok(ids.filter(|id| self.query(&format!("kill {id}")).is_ok()).count())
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
        let Some(id) = self.find_prepared(transaction)? else {
            return Ok(false);
        };
        if self.product() == Product::Mariadb {
            // While the connection that prepared the transaction is open, no other connection can roll it
            // back.
            self.close_connections(deadline)?;
            // The server detaches the transaction in two steps, and a rollback between them has no effect.
            std::thread::sleep(DETACH_DELAY);
        }
        let roll_back = match self.product() {
            Product::Postgres => format!("rollback prepared {id}"),
            Product::Mariadb | Product::Mysql => format!("xa rollback {id}"),
        };
        // Retries until the deadline, because the rollback fails while the participant is committing the
        // transaction.
        while let Err(error) = self.query(&roll_back) {
            if self.find_prepared(transaction)?.is_none() {
                return Ok(false);
            }
            if Instant::now() > deadline {
                return Err(error);
            }
        }
        Ok(true)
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

    /// The ids of the server's prepared transactions, as SQL.
    pub fn prepared(&self) -> Result<Vec<String>, DatabaseError> {
        let list = match self.product() {
            Product::Postgres => "select quote_literal(gid) from pg_prepared_xacts",
            Product::Mariadb => "xa recover format = 'SQL'",
            Product::Mysql => "xa recover convert xid",
        };
        let id = |mut row: Row| match self.product() {
            Product::Postgres | Product::Mariadb => row.pop()?,
            Product::Mysql => mysql_xa_id(&row),
        };
        let ids: Option<_> = self.query(list)?.into_iter().map(id).collect();
        ids.ok_or_else(|| DatabaseError::Query(format!("a row of `{list}` is unreadable").into()))
    }

    /// The id under which the server has a transaction prepared, as SQL.
    pub fn find_prepared(&self, transaction: TransactionId) -> Result<Option<String>, DatabaseError> {
        // MariaDB and MySQL list ids in hexadecimal.
        let names = [transaction.to_string(), hex::encode(transaction.to_string())];
        let mut ids = self.prepared()?.into_iter();
        Ok(ids.find(|id| names.iter().any(|name| id.to_lowercase().contains(name))))
    }

    /// The name, number and list of each cell.
    pub fn cells(&self) -> Result<Vec<Row>, DatabaseError> {
        self.query("select name, number, list from cells")
    }

    /// The transaction and the record of each call that a service has applied, in order.
    pub fn effects_as_text(&self) -> Result<Vec<Row>, DatabaseError> {
        let record = match self.product() {
            Product::Postgres => "convert_from(steps, 'UTF8')",
            Product::Mariadb | Product::Mysql => "steps",
        };
        self.query(&format!(
            "select transaction, {record} from effects order by number"
        ))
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

/// Converts a row of MySQL's `xa recover convert xid`, which has both parts of the id in one column.
fn mysql_xa_id(row: &Row) -> Option<String> {
    let [Some(format), Some(length), _, Some(data)] = &row[..] else {
        return None;
    };
    let digits = data.strip_prefix("0x")?;
    let (global, branch) = digits.split_at_checked(2 * length.parse::<usize>().ok()?)?;
    Some(format!("X'{global}', X'{branch}', {format}"))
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
