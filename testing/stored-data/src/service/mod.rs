//! The service that wrote the data and that opens it. It uses only documented interfaces, and the agent's.
//! Each of its effects is a row of the table `effects`, which has no key, so that a repeated effect shows.

pub(crate) mod answers;
pub(crate) mod broker;
mod gate;
pub(crate) mod http;
pub(crate) mod messages;
pub(crate) mod participants;
pub(crate) mod saga;
pub(crate) mod tickets;

use mysql_async::prelude::Queryable as _;
use unanimo_messages::{
    BoxError, Connection, Database, MariaDbConnection, MariaDbConnector, PostgresConnection,
    PostgresConnector,
};

const POSTGRES_RECORD: &str = "insert into effects values ($1)";
const MARIADB_RECORD: &str = "insert into effects values (?)";

/// A connection on which the service records effects.
pub(crate) trait Effects: Connection + Sync {
    fn record(&mut self, effect: String) -> impl Future<Output = Result<(), BoxError>> + Send;
}

impl Effects for PostgresConnection {
    async fn record(&mut self, effect: String) -> Result<(), BoxError> {
        PostgresConnection::execute(self, POSTGRES_RECORD, &[&effect]).await?;
        Ok(())
    }
}

impl Effects for MariaDbConnection {
    async fn record(&mut self, effect: String) -> Result<(), BoxError> {
        Ok(self.exec_drop(MARIADB_RECORD, (effect,)).await?)
    }
}

/// The service's database, for messages, sagas and HTTP.
pub(crate) trait Connector: Database<Connection: Effects> + Clone {
    async fn open(url: &str) -> Self;
}

impl Connector for PostgresConnector {
    async fn open(url: &str) -> Self {
        Self::new(url, None).await.unwrap()
    }
}

impl Connector for MariaDbConnector {
    async fn open(url: &str) -> Self {
        Self::new(url, None, None).unwrap()
    }
}

/// Connects, and creates the libraries' tables, as the service does at each start.
pub(crate) async fn start<D: Connector>(url: &str) -> D {
    let database = D::open(url).await;
    let mut sql = database.connect().await.unwrap();
    unanimo_http::create_tables(&mut sql).await.unwrap();
    unanimo_messages::create_consumer_tables(&mut sql).await.unwrap();
    unanimo_messages::saga::create_saga_tables(&mut sql)
        .await
        .unwrap();
    unanimo_messages::Outbox::create_tables(&mut sql).await.unwrap();
    database
}
