//! A service that sends orders through its outbox and bills them, on a PostgreSQL server of its own.

use tokio_postgres::{Client, NoTls};
use unanimo_harness::{Log, PostgresServer, fresh_folder, wait_until};
use unanimo_messages::{
    BoxError, Consumer, Event, Inbox, Message, Outbox, PostgresConnection, PostgresConnector, Publisher,
    Relay, RelayOptions, Subscriber, create_consumer_tables,
};

const ORDERS: i64 = 100;

/// The service, whose relay runs until it is dropped.
pub struct Orders {
    _relay: Relay,
    sql: Client,
    server: PostgresServer,
}

impl Orders {
    /// Commits the orders, and starts the relay.
    pub async fn send(topic: &str, publisher: impl Publisher) -> Self {
        Log::of_process();
        let server = PostgresServer::start(&fresh_folder(), &[]).unwrap();
        let url = server.url("postgres");
        let (mut sql, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
        tokio::spawn(connection);
        Outbox::create_tables(&mut sql).await.unwrap();
        create_consumer_tables(&mut sql).await.unwrap();
        sql.batch_execute("create table bills (id text)").await.unwrap();
        let mut transaction = sql.transaction().await.unwrap();
        for order in 0..ORDERS {
            let event = Event {
                key: &order.to_string(),
                kind: "OrderPlaced",
                payload: b"",
            };
            Outbox::new(topic).send(&mut transaction, event).await.unwrap();
        }
        transaction.commit().await.unwrap();
        let relay = Relay::start(RelayOptions::new(&url, "shop"), publisher)
            .await
            .unwrap();
        Self {
            _relay: relay,
            sql,
            server,
        }
    }

    /// Waits until the log has a line with these texts, and checks that no order has left the outbox.
    pub async fn assert_waiting(&self, remedy: &[&str]) {
        Log::of_process().wait_for(remedy).await;
        assert_eq!(self.count("count(*) from unanimo_outbox").await, ORDERS);
    }

    /// Waits until the broker has confirmed all orders.
    pub async fn until_confirmed(&self) {
        wait_until("an empty outbox", async || {
            self.count("count(*) from unanimo_outbox").await == 0
        })
        .await;
    }

    /// Consumes the orders, and checks that each takes effect once.
    pub async fn assert_billed_once(&self, subscriber: impl Subscriber) {
        let database = PostgresConnector::new(&self.server.url("postgres"), None)
            .await
            .unwrap();
        let all_billed = wait_until("all bills", async || {
            self.count("count(distinct id) from bills").await == ORDERS
        });
        Consumer::new(Inbox::new("billing"), subscriber, database)
            .run_in_transaction(bill, all_billed)
            .await;
        assert_eq!(self.count("count(*) from bills").await, ORDERS);
    }

    async fn count(&self, what: &str) -> i64 {
        self.sql
            .query_one(&format!("select {what}"), &[])
            .await
            .unwrap()
            .get(0)
    }
}

async fn bill(sql: &mut PostgresConnection, message: Message) -> Result<(), BoxError> {
    sql.execute("insert into bills values ($1)", &[&message.key])
        .await?;
    Ok(())
}
