//! The outbox of one test, in its own schema or database.

use std::sync::{LazyLock, Mutex};

use mysql_async::Conn;
use mysql_async::prelude::Queryable as _;
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use unanimo_harness::{PostgresServer, retry_until_ok};
use unanimo_messages::{Dialect, Event, EventWithHeaders, Outbox, Refusals, Relay, RelayOptions, SendError};
use unanimo_service_database::servers::{connect_with_retry, folder, url};

use super::broker::RefusingBroker;

/// A server with logical replication. A separate one, because a replication slot waits for all running
/// transactions of its server, including those of other tests.
static LOGICAL: LazyLock<Mutex<PostgresServer>> = LazyLock::new(|| {
    let settings = [("max_prepared_transactions", "10"), ("wal_level", "logical")];
    Mutex::new(PostgresServer::start(&folder("logical"), &settings).unwrap())
});

/// The relay's connection to PostgreSQL, found by the lock that it holds.
pub(crate) const RELAY: &str = "select pid from pg_locks where locktype = 'advisory' and pid <> pg_backend_pid() \
     and objid = (hashtextextended('unanimo_outbox', 'unanimo_outbox'::regclass::oid::bigint) & 4294967295)::oid";

/// Recreates the table in one transaction, like `pg_restore --clean -1`, and inserts the message `a2` with an
/// old transaction id.
pub(crate) const RESTORE: &str = "create table restored (like unanimo_outbox including all); drop table unanimo_outbox; \
     alter table restored rename to unanimo_outbox; \
     insert into unanimo_outbox (id, aggregatetype, aggregateid, type, payload, written_by) \
     values (gen_random_uuid(), 'orders', 'a', 'OrderPlaced', 'a2', '3')";

/// The outbox of one test.
#[derive(Clone, Debug)]
pub(crate) struct TestOutbox {
    pub(crate) name: String,
    pub(crate) url: String,
}

/// A service's connection. Tests name each message by a short text: `a1` has the key `a`, and `stock/a1` has
/// the topic `stock` instead of `orders`.
pub(crate) enum Connection {
    Postgres(Client),
    MariaDb(Conn),
}

pub(crate) async fn postgres(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

impl TestOutbox {
    pub(crate) async fn postgres(name: &str) -> Self {
        Self::in_schema(name, url(Dialect::Postgres, "postgres").await).await
    }

    /// An outbox on a PostgreSQL server with logical replication.
    pub(crate) async fn logical(name: &str) -> Self {
        let url = tokio::task::spawn_blocking(|| LOGICAL.lock().unwrap().url("postgres"));
        Self::in_schema(name, url.await.unwrap()).await
    }

    pub(crate) async fn in_schema(name: &str, server: String) -> Self {
        let create = format!("create schema {name}");
        postgres(&server).await.batch_execute(&create).await.unwrap();
        Self::create(name, format!("{server}?options=-csearch_path%3D{name}")).await
    }

    pub(crate) async fn mariadb(name: &str) -> Self {
        Self::in_database(name, url(Dialect::MariaDb, "").await).await
    }

    /// An outbox in a new database of this MariaDB server.
    pub(crate) async fn in_database(name: &str, server: String) -> Self {
        let mut connection = Conn::from_url(&server).await.unwrap();
        let create = format!("create database {name}");
        connection.query_drop(create).await.unwrap();
        Self::create(name, format!("{server}{name}")).await
    }

    async fn create(name: &str, url: String) -> Self {
        let name = name.to_owned();
        let world = Self { name, url };
        world.create_tables().await;
        world
    }

    pub(crate) async fn create_tables(&self) {
        match self.connect().await {
            Connection::Postgres(mut sql) => Outbox::create_tables(&mut sql).await.unwrap(),
            Connection::MariaDb(mut sql) => Outbox::create_tables(&mut sql).await.unwrap(),
        }
    }

    pub(crate) async fn connect(&self) -> Connection {
        match self.url.starts_with("postgres") {
            true => Connection::Postgres(postgres(&self.url).await),
            false => Connection::MariaDb(Conn::from_url(&self.url).await.unwrap()),
        }
    }

    pub(crate) fn options(&self) -> RelayOptions {
        RelayOptions::new(&self.url, "shop")
    }

    pub(crate) async fn relay(&self, broker: &RefusingBroker) -> Relay {
        let start = || Relay::start(self.options(), broker.clone());
        connect_with_retry(start).await.unwrap()
    }

    pub(crate) async fn refusals(&self) -> Refusals {
        let options = self.options();
        connect_with_retry(|| Refusals::connect(&options)).await.unwrap()
    }

    /// Sends messages in one transaction.
    pub(crate) async fn commit(&self, texts: &str) {
        let mut sql = self.connect().await;
        sql.run("begin").await;
        for text in texts.split_whitespace() {
            sql.send(text).await.unwrap();
        }
        sql.run("commit").await;
    }

    /// Waits until a query returns this number.
    pub(crate) async fn wait_for(&self, query: &str, expected: i64) {
        let mut sql = self.connect().await;
        let check = async || match sql.number(query).await {
            number if number == expected => Ok(()),
            number => Err(number),
        };
        retry_until_ok(query, check).await;
    }
}

impl Connection {
    pub(crate) async fn run(&mut self, statements: &str) {
        match self {
            Self::Postgres(client) => client.batch_execute(statements).await.unwrap(),
            Self::MariaDb(connection) => connection.query_drop(statements).await.unwrap(),
        }
    }

    /// Sends one message in a transaction, and prepares that. Returns the statement that commits it.
    pub(crate) async fn prepare(&mut self, name: &str, text: &str) -> String {
        let [begin, prepare, commit] = match self {
            Self::Postgres(_) => ["begin", "prepare transaction ?", "commit prepared ?"],
            Self::MariaDb(_) => ["xa start ?", "xa end ?; xa prepare ?", "xa commit ?"],
        }
        .map(|statement| statement.replace('?', &format!("'{name}'")));
        self.run(&begin).await;
        self.send(text).await.unwrap();
        self.run(&prepare).await;
        commit
    }

    pub(crate) async fn number(&mut self, query: &str) -> i64 {
        match self {
            Self::Postgres(client) => {
                let rows = client.simple_query(query).await.unwrap();
                let number = rows.iter().find_map(|message| match message {
                    SimpleQueryMessage::Row(row) => row.get(0)?.parse().ok(),
                    _ => None,
                });
                number.unwrap()
            }
            Self::MariaDb(connection) => connection.query_first(query).await.unwrap().unwrap(),
        }
    }

    pub(crate) async fn send(&mut self, text: &str) -> Result<(), SendError> {
        let (topic, payload) = text.split_once('/').unwrap_or(("orders", text));
        self.send_event(&Outbox::new(topic), event(payload)).await
    }

    pub(crate) async fn send_event<'a>(
        &mut self,
        outbox: &Outbox,
        event: impl Into<EventWithHeaders<'a>>,
    ) -> Result<(), SendError> {
        match self {
            Self::Postgres(client) => outbox.send(client, event).await,
            Self::MariaDb(connection) => outbox.send(connection, event).await,
        }
    }
}

/// An event with this payload. Its first letter is the key.
pub(crate) fn event(payload: &str) -> Event<'_> {
    Event {
        key: &payload[..1],
        kind: "OrderPlaced",
        payload: payload.as_bytes(),
    }
}

/// Runs tests on both databases, each with a separate [`TestOutbox`].
macro_rules! on_both_databases {
    ($($name:ident),+ $(,)?) => {
        mod postgres {
            $(#[tokio::test]
            async fn $name() {
                super::$name($crate::outbox::support::TestOutbox::postgres(stringify!($name)).await).await;
            })+
        }
        mod mariadb {
            $(#[tokio::test]
            async fn $name() {
                super::$name($crate::outbox::support::TestOutbox::mariadb(stringify!($name)).await).await;
            })+
        }
    };
}
pub(crate) use on_both_databases;
