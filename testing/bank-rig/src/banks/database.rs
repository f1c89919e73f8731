//! A bank's private database server, with its tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use reference_bank::{AccountId, BankName, Cents, Operation, opening_balances};
use tokio::task::spawn_blocking;
use unanimo_core::TransactionId;
use unanimo_harness::{DatabaseProduct, DatabaseServer};
use unanimo_mariadb::mysql_async::prelude::Queryable as _;
use unanimo_mariadb::mysql_async::{self, Conn};
use unanimo_postgres::tokio_postgres::{self, Client, NoTls, SimpleQueryMessage};

use crate::BoxError;

/// Maximum branches in flight at a bank on PostgreSQL. The server has as many slots for prepared
/// transactions.
pub(super) const IN_FLIGHT: usize = 2100;

/// A row of a query, with its columns as text.
type Row = Vec<Option<String>>;

/// A server with the accounts of one bank. Dropping the last clone kills it, and leaves its folder.
#[derive(Clone, Debug)]
pub struct Database {
    /// The server.
    pub server: DatabaseServer,
}

/// The servers of the banks that have one.
pub type Databases = BTreeMap<BankName, Database>;

/// The contents of a bank's tables.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    pub(crate) accounts: BTreeMap<AccountId, Cents>,
    pub(crate) ledger: BTreeMap<TransactionId, Operation>,
    /// The sums that committed audits have read.
    pub(crate) sums: BTreeMap<TransactionId, u64>,
    /// Transactions with more than one row in the ledger.
    pub(crate) repeated: BTreeSet<TransactionId>,
}

impl Database {
    /// Starts the server of one of the example's banks in a new folder inside `parent`.
    pub async fn of_bank(bank: BankName, product: DatabaseProduct, parent: &Path) -> Result<Self, BoxError> {
        let slots = IN_FLIGHT.to_string();
        let settings: &[_] = match product {
            // Each slot for a prepared transaction reserves memory for its locks.
            DatabaseProduct::Postgres => &[
                ("max_prepared_transactions", slots.as_str()),
                ("max_locks_per_transaction", "16"),
            ],
            DatabaseProduct::MariaDb | DatabaseProduct::MySql => &[("max-connections", "300")],
        };
        let folder = parent.join(format!("{bank}-{product}"));
        let started = Self::start(product, folder, settings, opening_balances(bank)).await;
        started.map_err(|error| format!("{bank}'s database: {error}").into())
    }

    /// Starts a server in this folder, which must not exist, creates the tables, and opens these accounts.
    pub async fn start(
        product: DatabaseProduct,
        folder: PathBuf,
        settings: &[(&str, &str)],
        accounts: impl Iterator<Item = (AccountId, Cents)>,
    ) -> Result<Self, BoxError> {
        let owned = Vec::from_iter(
            settings
                .iter()
                .map(|&(name, value)| [name, value].map(str::to_owned)),
        );
        let start = move || {
            let settings = Vec::from_iter(owned.iter().map(|[name, value]| (name.as_str(), value.as_str())));
            DatabaseServer::start(product, &folder, &settings)
        };
        let server = spawn_blocking(start).await??;
        let database = Self { server };
        let schema = match product {
            DatabaseProduct::Postgres => include_str!("postgres.sql"),
            DatabaseProduct::MariaDb | DatabaseProduct::MySql => include_str!("mariadb.sql"),
        };
        let rows = accounts.map(|(account, balance)| format!("('{account}', {})", balance.get()));
        let rows = Vec::from_iter(rows).join(", ");
        let open = format!("{schema}insert into accounts (account, balance_cents) values {rows}");
        database.execute(&open).await?;
        Ok(database)
    }

    /// The number of transactions that the database still has prepared (PostgreSQL) or holds reservations for
    /// (otherwise; a lower bound).
    pub async fn prepared(&self) -> Result<u64, BoxError> {
        let count = async |from: &str| self.number(&format!("select count(*) from {from}")).await;
        if self.server.product == DatabaseProduct::Postgres {
            return count("pg_prepared_xacts").await;
        }
        let journal =
            "information_schema.tables where table_schema = database() and table_name = 'unanimo_promises'";
        let promises = match count(journal).await? {
            0 => "unanimo_branches where commits = 0",
            _ => "unanimo_promises where waiting_since is not null",
        };
        // The bank's own tables reveal a reservation that the library has dropped without `confirm` or
        // `cancel`.
        let reserved = count("transfers").await? + count("gate where audit is not null").await?;
        let held = count("accounts where held_cents <> 0").await?;
        Ok(count(promises).await?.max(reserved).max(held.min(1)))
    }

    /// Reads the accounts, the ledger and the audits.
    pub(crate) async fn read(&self) -> Result<Tables, BoxError> {
        let mut tables = Tables::default();
        for row in &self.query("select account, balance_cents from accounts").await? {
            tables.accounts.insert(parse(row, 0)?, cents(row, 1)?);
        }
        let ledger = "select transaction, debited, credited, amount_cents from ledger";
        for row in &self.query(ledger).await? {
            let transaction = parse(row, 0)?;
            if tables.ledger.insert(transaction, operation(row)?).is_some() {
                tables.repeated.insert(transaction);
            }
        }
        for row in &self.query("select transaction, total_cents from audits").await? {
            tables.sums.insert(parse(row, 0)?, parse(row, 1)?);
        }
        Ok(tables)
    }

    /// Runs statements that return nothing.
    pub async fn execute(&self, statements: &str) -> Result<(), BoxError> {
        self.query(statements).await.map(drop)
    }

    /// The number in the last column of a query's first row.
    pub async fn number(&self, query: &str) -> Result<u64, BoxError> {
        let rows = self.query(query).await?;
        let row = rows.first().ok_or_else(|| format!("no row for: {query}"))?;
        parse(row, row.len().saturating_sub(1))
    }

    /// Connects for each query, because the server may have been killed since the last one.
    async fn query(&self, sql: &str) -> Result<Vec<Row>, BoxError> {
        if self.server.product == DatabaseProduct::Postgres {
            let messages = connect_to_postgres(&self.server.url)
                .await?
                .simple_query(sql)
                .await?;
            let rows = messages.into_iter().filter_map(|message| match message {
                SimpleQueryMessage::Row(row) => Some(Row::from_iter(
                    (0..row.len()).map(|column| row.get(column).map(str::to_owned)),
                )),
                _ => None,
            });
            return Ok(rows.collect());
        }
        let mut connection = Conn::from_url(&self.server.url).await?;
        let rows: Vec<mysql_async::Row> = connection.query(sql).await?;
        connection.disconnect().await?;
        let text = |row: mysql_async::Row| row.unwrap().into_iter().map(mysql_async::from_value).collect();
        Ok(rows.into_iter().map(text).collect())
    }
}

/// Opens a plain connection, which is closed when the client is dropped.
pub async fn connect_to_postgres(url: &str) -> Result<Client, tokio_postgres::Error> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    // The task's result is ignored, because connection errors also reach the client.
    tokio::spawn(connection);
    Ok(client)
}

fn operation(row: &Row) -> Result<Operation, BoxError> {
    let account = |column: usize| row[column].is_some().then(|| parse(row, column)).transpose();
    let amount = cents(row, 3)?;
    match (account(1)?, account(2)?) {
        (Some(account), None) => Ok(Operation::Debit { account, amount }),
        (None, Some(account)) => Ok(Operation::Credit { account, amount }),
        (Some(from), Some(to)) => Ok(Operation::Transfer { from, to, amount }),
        (None, None) => Err("a row of the ledger has no account".into()),
    }
}

fn cents(row: &Row, column: usize) -> Result<Cents, BoxError> {
    let number = parse(row, column)?;
    Cents::new(number).ok_or_else(|| format!("an amount of {number} cents is too large").into())
}

fn parse<T: FromStr<Err: Display>>(row: &Row, column: usize) -> Result<T, BoxError> {
    let text = row.get(column).and_then(Option::as_deref).unwrap_or_default();
    text.parse().map_err(|error| format!("{text:?} {error}").into())
}
