//! A test's service: its own database, and the effects of its messages.

use std::time::{Duration, SystemTime};

use tokio::sync::Mutex;
use unanimo_messages::{
    BoxError, Bytes, Connection as _, Database as _, Dialect, Message, create_consumer_tables,
};

use super::session::{Service, Session};
use crate::servers::{TIMEOUT, url};

/// A service's database with the tables of a consumer.
pub(crate) struct World {
    pub(crate) url: String,
    pub(crate) database: Service,
    pub(crate) dialect: Dialect,
}

impl World {
    pub(crate) async fn new(dialect: Dialect, name: &'static str) -> Self {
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
    pub(crate) async fn at(url: String, dialect: Dialect) -> Self {
        Self {
            database: Service::new(&url).await,
            url,
            dialect,
        }
    }

    /// Creates the rows that count the effects of messages with these keys.
    pub(crate) async fn expect_keys(&self, keys: std::ops::Range<u64>) {
        let rows: Vec<String> = keys.map(|key| format!("({key}, 0, 0, 0)")).collect();
        self.run(&format!("insert into effects values {}", rows.join(", ")))
            .await;
    }

    /// One test database on PostgreSQL and one on MariaDB.
    pub(crate) async fn both(name: &'static str) -> [Self; 2] {
        [
            Self::new(Dialect::Postgres, name).await,
            Self::new(Dialect::MariaDb, name).await,
        ]
    }

    pub(crate) async fn connect(&self) -> Session {
        self.database.connect().await.unwrap()
    }

    pub(crate) async fn run(&self, statements: &str) {
        self.connect().await.run(statements).await.unwrap();
    }

    /// Makes a table forget commits in a crash, or keep the rows of a rollback. Returns the statement that
    /// mends it.
    pub(crate) async fn make_unsafe(&self, table: &str) -> String {
        let (damage, remedy) = match self.dialect {
            Dialect::Postgres => ("set unlogged", "set logged"),
            Dialect::MariaDb => ("engine = MyISAM", "engine = InnoDB"),
        };
        self.run(&format!("alter table {table} {damage}")).await;
        format!("alter table {table} {remedy}")
    }

    /// The integers of the first row.
    pub(crate) async fn integers(&self, query: &'static str) -> Vec<i64> {
        integers(&mut self.connect().await, query).await
    }

    /// Waits until a query returns this integer.
    pub(crate) async fn wait_for(&self, expected: i64, query: &'static str) {
        let session = Mutex::new(self.connect().await);
        let holds = async || integers(&mut *session.lock().await, query).await == [expected];
        wait_until(query, holds).await;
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
pub(crate) async fn take_effect(session: &mut Session, message: &Message) -> Result<(), BoxError> {
    let (number, key) = (&message.id, &message.key);
    let update = format!(
        "update effects set disorder = disorder + case when last < {number} then 0 else 1 end, handled = handled + 1, last = {number} \
         where message_key = {key}"
    );
    session.run(&update).await
}

pub(crate) async fn wait_until(what: &str, holds: impl AsyncFn() -> bool) {
    let begun = tokio::time::Instant::now();
    while !holds().await {
        assert!(begun.elapsed() < TIMEOUT, "timed out: {what}");
        // Backs off, because many conditions query the database at each poll.
        let pause = (begun.elapsed() / 10).clamp(Duration::from_millis(5), Duration::from_millis(100));
        tokio::time::sleep(pause).await;
    }
}

/// A message with `number` as its id, and with this key.
pub(crate) fn message(number: u64, key: u64) -> Message {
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
pub(crate) fn dated_message(number: u64, key: u64, days: u32) -> Message {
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
