//! The order service, on PostgreSQL. It records orders, and sends a mail once an order is paid. Several
//! processes may run, each of which also serves the web shop (see [`crate::shop`]).

use std::future::pending;

use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpListener;
use unanimo::messages::{
    Consumer, Database as _, Inbox, Message, PostgresConnection, PostgresConnector, create_consumer_tables,
};
use unanimo::nats::{NatsOptions, NatsSubscriber, Start};
use unanimo::postgres::{Postgres, Sql};
use unanimo::{BoxError, Cluster, Participant, Vote};

use crate::http_client::HttpClient;
use crate::payment_service::RECEIVED;
use crate::shop::{self, Shop};

/// Maximum transactions in flight. The database server's `max_prepared_transactions` has to suffice for all
/// processes.
const IN_FLIGHT: usize = 50;

/// The payment service may learn the decision before this service does. This error makes a consumer retry the
/// message.
const NOT_COMMITTED: &str = "the order is not committed here yet";

/// The settings of a process.
#[derive(Debug, clap::Args)]
pub struct OrderServiceSettings {
    /// The service's PostgreSQL database.
    #[arg(long)]
    database: String,
    /// The address at which the coordinators reach this process.
    #[arg(long)]
    listen: String,
    /// The coordinators.
    #[arg(long, value_delimiter = ',')]
    coordinators: Vec<String>,
    /// The URL of NATS.
    #[arg(long)]
    broker: String,
    /// The URL of the mail service.
    #[arg(long)]
    mails: String,
    /// The address of the shop.
    #[arg(long)]
    http: String,
    /// Treat each request as a new order.
    #[arg(long)]
    without_keys: bool,
}

/// An order, with its price.
#[derive(Deserialize)]
pub struct Order {
    customer: String,
    item: String,
    quantity: i32,
    cents: i64,
}

/// Records an order, as this service's branch of the order's transaction. PostgreSQL commits the row once the
/// other services have promised the payment and the goods.
///
/// `None` stands for an order that the shop does not take.
pub async fn record(sql: &mut Sql, order: Option<Order>) -> Result<Vote, BoxError> {
    let Some(order) = order else {
        return Ok(Vote::no("the shop does not take this order"));
    };
    let id = sql.transaction().to_string();
    let insert = "insert into orders (id, customer, item, quantity, cents) values ($1, $2, $3, $4, $5)";
    let (customer, item) = (&order.customer, &order.item);
    sql.execute(insert, &[&id, customer, item, &order.quantity, &order.cents])
        .await?;
    Ok(Vote::Yes)
}

/// Notes that an order is paid. This has a consumer of its own: in the mailer's transaction, the note would be
/// rolled back for as long as the mail service is down.
async fn note_payment(sql: &mut PostgresConnection, received: Message) -> Result<(), BoxError> {
    let note = "update orders set paid = $2 where id = $1";
    match sql.execute(note, &[&received.key, &received.time]).await? {
        0 => Err(NOT_COMMITTED.into()),
        _ => Ok(()),
    }
}

/// Sends a mail for each received payment.
#[derive(Clone)]
struct Mailer {
    http: HttpClient,
    mails: String,
}

impl Mailer {
    async fn send_mail(self, sql: &mut PostgresConnection, received: Message) -> Result<(), BoxError> {
        let find = "select customer, item, quantity from orders where id = $1";
        let order = sql.query_opt(find, &[&received.key]).await?;
        let order = order.ok_or(NOT_COMMITTED)?;
        let (customer, item, quantity): (String, String, i32) = (order.get(0), order.get(1), order.get(2));
        let mail = json!({
            "customer": customer,
            "content": format!("Thank you for your order: {quantity} {item}."),
        });
        // The message's key is the id of the order's transaction. If the process crashes before the local
        // commit, the call is retried with the same key.
        self.http.call(&self.mails, &received.key, &mail).await?;
        // Also notes the payment, so that no order is shown as mailed and unpaid.
        let note = "update orders set paid = $2, mailed = clock_timestamp() where id = $1";
        sql.execute(note, &[&received.key, &received.time]).await?;
        Ok(())
    }
}

/// Runs a process of the service until it fails.
pub async fn run(settings: OrderServiceSettings) -> Result<(), BoxError> {
    let database = PostgresConnector::new(&settings.database, None).await?;
    let mut sql = database.connect().await?;
    sql.batch_execute(include_str!("../schema/orders.sql")).await?;
    create_consumer_tables(&mut sql).await?;
    unanimo::http_keys::create_tables(&mut sql).await?;

    let cluster = Cluster::new("shop", &settings.coordinators)?;
    let mut options = cluster.participant("orders", &settings.listen)?;
    options.in_flight = IN_FLIGHT;
    let orders = Postgres::connect(&settings.database, &options).await?;
    let participant = Participant::spawn(options, orders.on("record", record)).await?;

    let shop = Shop {
        client: cluster.client()?,
        database: database.clone(),
    };
    let router = match settings.without_keys {
        false => shop::router(shop),
        true => shop::router_without_keys(shop),
    };
    let customers = TcpListener::bind(&settings.http).await?;

    let mut options = NatsOptions::new(&settings.broker);
    // The first payment may be received before this service subscribes.
    options.start = Some(Start::First);
    let mailer = Mailer {
        http: HttpClient::default(),
        mails: settings.mails,
    };
    let subscriber = NatsSubscriber::new(options.clone(), RECEIVED, "bookkeeper");
    let bookkeeper = Consumer::new(Inbox::new("bookkeeper"), subscriber, database.clone());
    let subscriber = NatsSubscriber::new(options, RECEIVED, "mailer");
    let consumer = Consumer::new(Inbox::new("mailer"), subscriber, database);
    let handler =
        async move |sql: &mut PostgresConnection, received: Message| mailer.send_mail(sql, received).await;
    tokio::select! {
        served = participant.wait() => served?,
        served = axum::serve(customers, router) => served?,
        () = bookkeeper.run_in_transaction(note_payment, pending()) => {}
        () = consumer.run_in_transaction(handler, pending()) => {}
    }
    Ok(())
}
