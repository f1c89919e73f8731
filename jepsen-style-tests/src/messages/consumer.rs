//! The consumers of the shop, and the operations of its transactions.
//!
//! To ship an order, a distributed transaction marks it in the inbox, updates the shop's and the stock's
//! databases, and sends a shipment message. The shop then bills the shipment in an SQL transaction.

use std::future::pending;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use unanimo_client::{Client, Credentials, Decision, Operation};
use unanimo_messages::{
    BoxError, Connection as _, Consumer, Event, HANDLED, Inbox, Mark, Message, Outbox, Sql, Subscriber, Value,
};
use unanimo_messages_kafka::{KafkaOptions, KafkaSubscriber};
use unanimo_messages_nats::{NatsOptions, NatsSubscriber, Start};
use unanimo_messages_rabbitmq::{RabbitMqOptions, RabbitMqSubscriber};
use unanimo_messages_redis::{RedisOptions, RedisSubscriber};
use unanimo_messages_sqs::SqsSubscriber;
use unanimo_postgres::Vote;
use unanimo_sql::{DatabaseLease, DatabasePool};

use super::broker::{Broker, ORDERS, SHIPMENTS, sqs_options};
use super::database::{AnyConnection, AnyConnector, in_dialect};
use super::deliveries::RecordingSubscriber;
use super::setup::{Role, SHOP, STOCK, Setup};
use crate::cluster::CLUSTER;

/// The names of the consumers, for their inboxes and at the broker.
const SHIPPING: &str = "shipping";
const BILLING: &str = "billing";

/// Timeout of a transaction, long enough for many leader elections.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Size of the connection pool: above the consumer's concurrency.
const CONNECTIONS: usize = 32;
/// The statement that sets up a connection of the pool on MariaDB and MySQL, which refuse an empty one.
const NO_SETTINGS: &str = "do 0";

/// The statements that record an effect in this table.
macro_rules! insert_into {
    ($table:literal) => {
        [
            concat!("insert into ", $table, " (order_key, number) values ($1, $2)"),
            concat!("insert into ", $table, " (order_key, number) values (?, ?)"),
        ]
    };
}

/// Identifies a message by its key and its sequence number within that key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    key: String,
    number: i64,
}

impl Order {
    fn of(message: &Message) -> Result<Self, BoxError> {
        Ok(Self {
            key: message.key.clone(),
            number: std::str::from_utf8(&message.payload)?.parse()?,
        })
    }

    async fn record(&self, sql: &mut impl Sql, insert: [&'static str; 2]) -> Result<(), BoxError> {
        let values = [Value::Text(&self.key), Value::Integer(self.number)];
        sql.execute(in_dialect(sql, insert), &values).await.map(drop)
    }
}

/// The operation of the shop.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ShipOrder {
    order: Order,
    /// The message's inbox mark; `None` in a run without an inbox.
    mark: Option<Mark>,
}

/// Ships an order, and sends the shipment.
pub(super) async fn ship<S: Sql>(sql: &mut S, ship: ShipOrder) -> Result<Vote, BoxError> {
    if let Some(mark) = &ship.mark
        && !Inbox::new(SHIPPING).once(sql, mark).await?
    {
        return Ok(Vote::no(HANDLED));
    }
    let Order { key, number } = &ship.order;
    ship.order.record(sql, insert_into!("shipped")).await?;
    let payload = number.to_string();
    let event = Event {
        key,
        kind: "OrderShipped",
        payload: payload.as_bytes(),
    };
    // The send comes last, because it blocks other transactions that send under the same key until this one
    // commits.
    Outbox::new(SHIPMENTS).send(sql, event).await?;
    Ok(Vote::Yes)
}

/// The operation of the stock service: records that the order was taken from stock.
pub(super) async fn take<S: Sql>(sql: &mut S, order: Order) -> Result<Vote, BoxError> {
    order.record(sql, insert_into!("taken")).await?;
    Ok(Vote::Yes)
}

/// The handler of the messages.
#[derive(Clone)]
struct Shop {
    client: Client,
    database: AnyConnector,
    connections: Arc<DatabasePool<AnyConnector>>,
    with_inbox: bool,
}

/// Consumes both topics. Ends only with an error.
pub(super) async fn run(setup: &Setup, consumer: Role, database: AnyConnector) -> Result<(), BoxError> {
    let credentials = Credentials::open(&setup.client_certificate)?;
    let shop = Shop {
        client: Client::connect_with(credentials, CLUSTER.parse()?, setup.coordinators.clone())?,
        connections: Arc::new(DatabasePool::new(database.clone(), CONNECTIONS, NO_SETTINGS)),
        database,
        with_inbox: setup.with_inbox,
    };
    let url = &setup.broker_url;
    let to = (setup.folder.clone(), consumer);
    match setup.broker {
        Broker::Rabbitmq => {
            let queue = |topic: &str| RabbitMqSubscriber::new(RabbitMqOptions::new(url), topic);
            shop.consume(queue(ORDERS)?, queue(SHIPMENTS)?, to).await
        }
        Broker::Nats => {
            let mut options = NatsOptions::new(url);
            // A relay may send before the first consumer has subscribed.
            options.start = Some(Start::First);
            let stream = |topic, consumer| NatsSubscriber::new(options.clone(), topic, consumer);
            let (orders, shipments) = (stream(ORDERS, SHIPPING), stream(SHIPMENTS, BILLING));
            shop.consume(orders, shipments, to).await
        }
        Broker::Redis => {
            let mut options = RedisOptions::new(url);
            options.start = Some(Start::First);
            let stream = |topic, consumer| RedisSubscriber::new(options.clone(), topic, consumer);
            let (orders, shipments) = (stream(ORDERS, SHIPPING), stream(SHIPMENTS, BILLING));
            shop.consume(orders, shipments, to).await
        }
        Broker::Kafka => {
            let mut options = KafkaOptions::new(url);
            // The same redelivery timeout as for the other brokers.
            options.redeliver_after = std::time::Duration::from_secs(5);
            options.start = Some(Start::First);
            let topic = |topic, consumer| {
                let offsets = Inbox::new(consumer).offsets(shop.database.clone());
                KafkaSubscriber::with_offsets(options.clone(), topic, consumer, offsets)
            };
            let (orders, shipments) = (topic(ORDERS, SHIPPING), topic(SHIPMENTS, BILLING));
            shop.consume(orders, shipments, to).await
        }
        Broker::Sqs => {
            let queue = |topic| SqsSubscriber::new(sqs_options(url), topic);
            shop.consume(queue(ORDERS), queue(SHIPMENTS), to).await
        }
    }
}

impl Shop {
    /// Handles the messages of these subscriptions, and records their deliveries.
    async fn consume(
        self,
        orders: impl Subscriber,
        shipments: impl Subscriber,
        (folder, consumer): (PathBuf, Role),
    ) -> Result<(), BoxError> {
        let orders = RecordingSubscriber::new(orders, &folder, consumer)?;
        let shipments = RecordingSubscriber::new(shipments, &folder, consumer)?;
        let (database, shipping, billing) = (self.database.clone(), self.clone(), self);
        let ship = async move |message: Message| -> Result<(), BoxError> { shipping.ship(&message).await };
        let bill = async move |message: Message| -> Result<(), BoxError> { billing.bill(&message).await };
        tokio::join!(
            Consumer::new(Inbox::new(SHIPPING), orders, database.clone()).run(ship, pending()),
            Consumer::new(Inbox::new(BILLING), shipments, database).run(bill, pending()),
        );
        Ok(())
    }

    /// Handles an order in a distributed transaction across both services.
    async fn ship(&self, message: &Message) -> Result<(), BoxError> {
        let order = Order::of(message)?;
        let take = Operation::new(serde_json::to_vec(&order)?);
        let ship = ShipOrder {
            order,
            mark: self.with_inbox.then(|| message.into()),
        };
        let ship = Operation::new(serde_json::to_vec(&ship)?);
        let branches = vec![(SHOP.parse()?, ship), (STOCK.parse()?, take)];
        let decision = match self.with_inbox {
            true => {
                let inbox = Inbox::new(SHIPPING);
                let submitted = inbox.submit(&self.client, &self.database, message, branches, TIMEOUT);
                submitted.await?
            }
            false => {
                let transaction = self.client.new_transaction();
                self.client.submit(transaction, branches, TIMEOUT).await?
            }
        };
        match decision {
            Decision::Commit => Ok(()),
            Decision::Abort(reason) => Err(reason.to_string().into()),
        }
    }

    /// Handles a shipment in an SQL transaction.
    async fn bill(&self, message: &Message) -> Result<(), BoxError> {
        let order = Order::of(message)?;
        let mut lease = self.begin().await?;
        let sql = &mut lease.connection;
        if !self.with_inbox || Inbox::new(BILLING).once(sql, message).await? {
            order.record(sql, insert_into!("billed")).await?;
        }
        sql.commit().await?;
        lease.release();
        Ok(())
    }

    /// Begins an SQL transaction. Skips idle connections that a kill of the server has closed.
    async fn begin(&self) -> Result<DatabaseLease<AnyConnection>, BoxError> {
        loop {
            let mut lease = self.connections.take().await?;
            match lease.connection.begin().await {
                Ok(()) => return Ok(lease),
                Err(_) if lease.was_idle => {}
                Err(error) => return Err(error),
            }
        }
    }
}
