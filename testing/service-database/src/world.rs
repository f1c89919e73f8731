//! A test's service: its own database, and the effects of its messages.

use std::time::{Duration, SystemTime};

use tokio::sync::Mutex;
use unanimo_harness::wait_until;
use unanimo_messages::{
    BoxError, Bytes, Connection as _, Database as _, Dialect, Message, create_consumer_tables,
};

use crate::servers::url;
use crate::session::{Service, Session};

/// A service's database with the tables of a consumer.
pub struct World {
    /// The connection string.
    pub url: String,
    /// Opens connections, for the code under test.
    pub database: Service,
    /// The kind of server.
    pub dialect: Dialect,
}

impl World {
    /// Creates the database `name`, which no other test of this process may use.
    pub async fn new(dialect: Dialect, name: &'static str) -> Self {
        let url = url(dialect, name).await;
        let (server, _) = url.rsplit_once('/').unwrap();
        let first = match dialect {
            Dialect::Postgres => "postgres",
            Dialect::MariaDb => "main",
        };
        let first = Service::new(&format!("{server}/{first}")).await;
        let mut session = first.connect().await.unwrap();
        session.run(&format!("create database {name}")).await.unwrap();
        let world = Self::at(url, dialect).await;
        // Two connections create the tables concurrently, like processes that start together.
        let (mut one, mut other) = (world.connect().await, world.connect().await);
        let (first, second) = tokio::join!(
            create_consumer_tables(&mut one),
            create_consumer_tables(&mut other)
        );
        first.and(second).unwrap();
        let effects = "create table effects (
            message_key bigint primary key, last bigint not null, handled bigint not null, disorder bigint not null)";
        world.run(effects).await;
        world
    }

    /// An existing database, to which this call adds no tables.
    pub async fn at(url: String, dialect: Dialect) -> Self {
        Self {
            database: Service::new(&url).await,
            url,
            dialect,
        }
    }

    /// Creates the rows that count the effects of messages with these keys.
    pub async fn expect_keys(&self, keys: std::ops::Range<u64>) {
        let rows: Vec<String> = keys.map(|key| format!("({key}, 0, 0, 0)")).collect();
        self.run(&format!("insert into effects values {}", rows.join(", ")))
            .await;
    }

    /// One test database on PostgreSQL and one on MariaDB.
    pub async fn both(name: &'static str) -> [Self; 2] {
        [
            Self::new(Dialect::Postgres, name).await,
            Self::new(Dialect::MariaDb, name).await,
        ]
    }

    /// Opens a connection.
    pub async fn connect(&self) -> Session {
        self.database.connect().await.unwrap()
    }

    /// Runs statements on a new connection.
    pub async fn run(&self, statements: &str) {
        self.connect().await.run(statements).await.unwrap();
    }

    /// Makes a table forget commits in a crash, or keep the rows of a rollback. Returns the statement that
    /// mends it.
    pub async fn make_unsafe(&self, table: &str) -> String {
        let (damage, remedy) = match self.dialect {
            Dialect::Postgres => ("set unlogged", "set logged"),
            Dialect::MariaDb => ("engine = MyISAM", "engine = InnoDB"),
        };
        self.run(&format!("alter table {table} {damage}")).await;
        format!("alter table {table} {remedy}")
    }

    /// The integers of the first row.
    pub async fn integers(&self, query: &'static str) -> Vec<i64> {
        integers(&mut self.connect().await, query).await
    }

    /// Waits until a query returns this integer.
    pub async fn wait_for(&self, expected: i64, query: &'static str) {
        let session = Mutex::new(self.connect().await);
        let is_reached = async || integers(&mut *session.lock().await, query).await == [expected];
        wait_until(query, is_reached).await;
    }
}

async fn integers(session: &mut Session, query: &'static str) -> Vec<i64> {
    let rows = session.query(query, &[]).await.unwrap();
    let columns = rows.into_iter().next().map_or_else(Vec::new, |row| row.0);
    let integer = |column| match column {
        unanimo_messages::Column::Integer(number) => number,
        other => panic!("{other:?}"),
    };
    columns.into_iter().map(integer).collect()
}

/// Applies the effect of a message: counts it for its key, and records whether it arrived out of order.
pub async fn take_effect(session: &mut Session, message: &Message) -> Result<(), BoxError> {
    let (number, key) = (&message.id, &message.key);
    let update = format!(
        "update effects set disorder = disorder + case when last < {number} then 0 else 1 end, handled = handled + 1, last = {number} \
         where message_key = {key}"
    );
    session.run(&update).await
}

/// A message with `number` as its id, and with this key.
pub fn message(number: u64, key: u64) -> Message {
    Message {
        id: number.to_string(),
        source: "shop".to_owned(),
        topic: "orders".to_owned(),
        key: key.to_string(),
        kind: "OrderPlaced".to_owned(),
        time: SystemTime::now(),
        trace_parent: None,
        transaction: None,
        payload: Bytes::from_static(b"{}"),
        ..Message::default()
    }
}

/// A message whose id is a UUID with a time, this many days ago.
pub fn dated_message(number: u64, key: u64, days: u32) -> Message {
    let time = SystemTime::now() - days * Duration::from_secs(24 * 60 * 60);
    let milliseconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis();
    Message {
        id: format!(
            "{:08x}-{:04x}-7000-8000-{number:012}",
            milliseconds >> 16,
            milliseconds & 0xffff
        ),
        time,
        ..message(number, key)
    }
}
