//! A bank's private database server, and the audit's queries of its tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use parking_lot::Mutex;
use reference_bank::{AccountId, BankName, Cents, Operation, opening_balances};
use thiserror::Error;
use unanimo_core::TransactionId;
use unanimo_harness::{Flavor, MariaDbServer, PostgresServer};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Conn};
use unanimo_postgres::tokio_postgres::{self, NoTls, SimpleQueryMessage};

use crate::banks::postgres::IN_FLIGHT;

/// How many lines from the end of the server's log a failure report shows.
const TAIL_LINES: usize = 20;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A row of a query, with its columns as text.
type Row = Vec<Option<String>>;

/// A database product.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    /// PostgreSQL.
    Postgres,
    /// MariaDB.
    MariaDb,
    /// MySQL.
    MySql,
}

impl From<Flavor> for Product {
    fn from(flavor: Flavor) -> Self {
        match flavor {
            Flavor::MariaDb => Self::MariaDb,
            Flavor::MySql => Self::MySql,
        }
    }
}

impl fmt::Display for Product {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Postgres => "postgres",
            Self::MariaDb => "mariadb",
            Self::MySql => "mysql",
        })
    }
}

/// The server's processes.
#[derive(Debug)]
enum Server {
    Postgres(PostgresServer),
    MariaDb(MariaDbServer),
}

/// A database server failed, or holds malformed data.
#[derive(Debug, Error)]
pub enum DatabaseError {
    /// The server cannot be started or killed.
    #[error("{bank}'s database: {source}")]
    Server {
        /// The bank whose accounts the database holds.
        bank: BankName,
        /// Why starting or killing the server failed.
        source: BoxError,
    },
    /// A query failed.
    #[error("{bank}'s database: {source}")]
    Query {
        /// The bank whose accounts the database holds.
        bank: BankName,
        /// The error of the driver or the server.
        source: BoxError,
    },
    /// A row cannot be read.
    #[error("{bank}'s database: {what}")]
    Damaged {
        /// The bank whose accounts the database holds.
        bank: BankName,
        /// Describes the malformed row.
        what: String,
    },
}

/// A server with the accounts of one bank. Dropping the last clone kills it.
#[derive(Clone, Debug)]
pub struct Database {
    bank: BankName,
    product: Product,
    url: String,
    log: PathBuf,
    /// Locked only on blocking threads, because starting the server takes a while.
    server: Arc<Mutex<Server>>,
}

/// The servers of the banks that have one.
pub type Databases = BTreeMap<BankName, Database>;

/// The contents of a bank's tables.
#[derive(Debug, Default)]
pub struct Tables {
    /// The balances.
    pub accounts: BTreeMap<AccountId, Cents>,
    /// The committed operations.
    pub ledger: BTreeMap<TransactionId, Operation>,
    pub(crate) sums: BTreeMap<TransactionId, u64>,
    /// Transactions with more than one row in the ledger.
    pub repeated: BTreeSet<TransactionId>,
}

impl Database {
    /// Starts a server with its data in this folder, and opens the bank's accounts there.
    pub async fn start(bank: BankName, product: Product, folder: &Path) -> Result<Self, DatabaseError> {
        let parent = folder.to_owned();
        let started = blocking(move || start(product, &parent, &format!("{bank}-{product}"))).await;
        let (server, url, log) = started.map_err(|source| DatabaseError::Server { bank, source })?;
        let database = Self {
            bank,
            product,
            url,
            log,
            server: Arc::new(Mutex::new(server)),
        };
        database.open_accounts().await?;
        Ok(database)
    }

    /// The bank whose accounts the database holds.
    pub fn bank(&self) -> BankName {
        self.bank
    }

    /// The server's product.
    pub fn product(&self) -> Product {
        self.product
    }

    /// The connection string.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Sends SIGKILL to the server's processes and waits for their exit.
    pub async fn kill(&self) -> Result<(), DatabaseError> {
        self.with_server(|server| match server {
            Server::Postgres(server) => Ok(server.kill()?),
            Server::MariaDb(server) => Ok(server.kill()?),
        })
        .await
    }

    /// Restarts a killed server with its data, and waits until it accepts connections.
    pub async fn restart(&self) -> Result<(), DatabaseError> {
        self.with_server(|server| match server {
            Server::Postgres(server) => Ok(server.restart()?),
            Server::MariaDb(server) => Ok(server.restart()?),
        })
        .await
    }

    /// The last lines of the server's log.
    pub fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_else(|error| format!("(unreadable: {error})"));
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n");
        format!(
            "--- {}'s database: the end of {}\n{tail}\n",
            self.bank,
            self.log.display()
        )
    }

    /// The number of transactions that the database still has prepared (PostgreSQL) or holds reservations for
    /// (otherwise; a lower bound).
    pub async fn prepared(&self) -> Result<u64, DatabaseError> {
        let count = async |from: &str| {
            let rows = self.query(&format!("select count(*) from {from}")).await?;
            let count = rows.first().map(|row| self.number(row, 0)).transpose()?;
            Ok(count.unwrap_or_default())
        };
        let journal =
            "information_schema.tables where table_schema = database() and table_name = 'unanimo_promises'";
        let promises = match self.product {
            Product::Postgres => return count("pg_prepared_xacts").await,
            Product::MariaDb | Product::MySql if count(journal).await? > 0 => {
                "unanimo_promises where waiting_since is not null"
            }
            Product::MariaDb | Product::MySql => "unanimo_branches where commits = 0",
        };
        // The bank's own tables reveal a reservation that the library has dropped without `confirm` or
        // `cancel`.
        let reserved = count("transfers").await? + count("gate where audit is not null").await?;
        let held = count("accounts where held_cents <> 0").await?;
        Ok(count(promises).await?.max(reserved).max(held.min(1)))
    }

    /// Reads the accounts, the ledger and the audits.
    pub async fn read(&self) -> Result<Tables, DatabaseError> {
        let mut tables = Tables::default();
        for row in &self.query("select account, balance_cents from accounts").await? {
            tables
                .accounts
                .insert(self.parse_column(row, 0)?, self.cents(row, 1)?);
        }
        let ledger = "select transaction, debited, credited, amount_cents from ledger";
        for row in &self.query(ledger).await? {
            let transaction = self.parse_column(row, 0)?;
            if tables.ledger.insert(transaction, self.operation(row)?).is_some() {
                tables.repeated.insert(transaction);
            }
        }
        for row in &self.query("select transaction, total_cents from audits").await? {
            tables
                .sums
                .insert(self.parse_column(row, 0)?, self.number(row, 1)?);
        }
        Ok(tables)
    }

    async fn open_accounts(&self) -> Result<(), DatabaseError> {
        let schema = match self.product {
            Product::Postgres => include_str!("../banks/postgres.sql"),
            Product::MariaDb | Product::MySql => include_str!("../banks/mariadb.sql"),
        };
        let accounts: Vec<String> = opening_balances(self.bank)
            .map(|(account, balance)| format!("('{account}', {})", balance.get()))
            .collect();
        let insert = format!(
            "insert into accounts (account, balance_cents) values {}",
            accounts.join(", ")
        );
        self.query(&format!("{schema}{insert}")).await.map(drop)
    }

    async fn with_server(&self, act: fn(&mut Server) -> Result<(), BoxError>) -> Result<(), DatabaseError> {
        let server = Arc::clone(&self.server);
        let acted = blocking(move || act(&mut server.lock()));
        let bank = self.bank;
        acted
            .await
            .map_err(|source| DatabaseError::Server { bank, source })
    }

    /// Runs statements, and returns the rows. Reconnects each time, because the server may have been killed
    /// since the last query.
    async fn query(&self, sql: &str) -> Result<Vec<Row>, DatabaseError> {
        let rows = match self.product {
            Product::Postgres => query_postgres(&self.url, sql).await.map_err(BoxError::from),
            Product::MariaDb | Product::MySql => query_mariadb(&self.url, sql).await.map_err(BoxError::from),
        };
        let bank = self.bank;
        rows.map_err(|source| DatabaseError::Query { bank, source })
    }

    fn operation(&self, row: &Row) -> Result<Operation, DatabaseError> {
        let account = |column: usize| match row.get(column) {
            Some(Some(_)) => self.parse_column(row, column).map(Some),
            _ => Ok(None),
        };
        let amount = self.cents(row, 3)?;
        match (account(1)?, account(2)?) {
            (Some(account), None) => Ok(Operation::Debit { account, amount }),
            (None, Some(account)) => Ok(Operation::Credit { account, amount }),
            (Some(from), Some(to)) => Ok(Operation::Transfer { from, to, amount }),
            (None, None) => Err(self.damaged("a row of the ledger has no account")),
        }
    }

    fn parse_column<T: FromStr<Err: ToString>>(&self, row: &Row, column: usize) -> Result<T, DatabaseError> {
        let text = row.get(column).and_then(Option::as_deref).unwrap_or_default();
        text.parse()
            .map_err(|error: T::Err| self.damaged(format!("{text:?} {}", error.to_string())))
    }

    fn cents(&self, row: &Row, column: usize) -> Result<Cents, DatabaseError> {
        let number = self.number(row, column)?;
        Cents::new(number).ok_or_else(|| self.damaged(format!("an amount of {number} cents is too large")))
    }

    fn number(&self, row: &Row, column: usize) -> Result<u64, DatabaseError> {
        self.parse_column(row, column)
    }

    fn damaged(&self, what: impl Into<String>) -> DatabaseError {
        DatabaseError::Damaged {
            bank: self.bank,
            what: what.into(),
        }
    }
}

/// Starts a server in the folder `parent/name`. Dropping the server leaves that folder in place, so that a
/// failed run can keep it.
fn start(product: Product, parent: &Path, name: &str) -> Result<(Server, String, PathBuf), BoxError> {
    let folder = parent.join(name);
    match product {
        Product::Postgres => {
            let slots = IN_FLIGHT.to_string();
            let settings = [
                ("max_prepared_transactions", slots.as_str()),
                // Each slot for a prepared transaction reserves memory for this many locks.
                ("max_locks_per_transaction", "16"),
            ];
            let mut server = PostgresServer::start(&folder, &settings)?;
            server.keep_folder();
            let (url, log) = (server.url("postgres"), server.log());
            Ok((Server::Postgres(server), url, log))
        }
        Product::MariaDb | Product::MySql => {
            let flavor = match product {
                Product::MySql => Flavor::MySql,
                _ => Flavor::MariaDb,
            };
            let mut server = MariaDbServer::start_as(flavor, &folder, &[("max-connections", "300")])?;
            server.keep_folder();
            let (url, log) = (server.url("main"), server.log());
            Ok((Server::MariaDb(server), url, log))
        }
    }
}

async fn query_postgres(url: &str, sql: &str) -> Result<Vec<Row>, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    // The task's result is ignored, because connection errors also reach the client. The task ends when the
    // client is dropped.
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

async fn query_mariadb(url: &str, sql: &str) -> Result<Vec<Row>, mysql_async::Error> {
    let mut connection = Conn::from_url(url).await?;
    let rows: Vec<mysql_async::Row> = connection.query(sql).await?;
    connection.disconnect().await?;
    let text = |value| mysql_async::from_value::<Option<String>>(value);
    let rows = rows
        .into_iter()
        .map(|row| row.unwrap().into_iter().map(text).collect());
    Ok(rows.collect())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}
