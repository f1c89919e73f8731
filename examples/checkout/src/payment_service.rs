//! The payment service, on PostgreSQL. It promises a payment in the order's transaction, and calls the
//! payment provider after the decision.

use std::future::pending;

use serde::{Deserialize, Serialize};
use unanimo::messages::{
    Consumer, Database as _, Event, Inbox, Message, Outbox, PostgresConnection, PostgresConnector, Relay,
    RelayOptions, create_consumer_tables,
};
use unanimo::nats::{NatsOptions, NatsPublisher, NatsSubscriber, Start};
use unanimo::postgres::{Postgres, Sql};
use unanimo::{BoxError, Cluster, Participant, Vote};

use crate::http_client::HttpClient;

/// Topic of payments that the provider has to charge.
pub const DUE: &str = "payments-due";
/// Topic of payments that the provider has charged.
pub const RECEIVED: &str = "payments-received";

/// Maximum amount of one payment, in cents.
const LIMIT: i64 = 100_000;

/// Maximum transactions in flight. The database server's `max_prepared_transactions` has to suffice for all
/// processes.
const IN_FLIGHT: usize = 50;

/// The settings of the service.
#[derive(Debug, clap::Args)]
pub struct PaymentServiceSettings {
    /// The service's PostgreSQL database.
    #[arg(long)]
    database: String,
    /// The address at which the coordinators reach this service.
    #[arg(long)]
    listen: String,
    /// The coordinators.
    #[arg(long, value_delimiter = ',')]
    coordinators: Vec<String>,
    /// The URL of NATS.
    #[arg(long)]
    broker: String,
    /// The URL of the payment provider.
    #[arg(long)]
    charges: String,
}

/// The part of an order that this service needs. It is also the body of the request to the payment provider.
#[derive(Deserialize, Serialize)]
struct Payment {
    customer: String,
    cents: i64,
}

/// The service's branch of an order's transaction. The payment and the message to charge it are committed
/// with the order, or not at all.
async fn promise(sql: &mut Sql, payment: Payment) -> Result<Vote, BoxError> {
    if payment.cents > LIMIT {
        return Ok(Vote::no("more than a customer may spend at once"));
    }
    let id = sql.transaction().to_string();
    let insert = "insert into payments (id, customer, cents) values ($1, $2, $3)";
    sql.execute(insert, &[&id, &payment.customer, &payment.cents])
        .await?;
    let payload = serde_json::to_vec(&payment)?;
    let event = Event {
        key: &id,
        kind: "PaymentDue",
        payload: &payload,
    };
    Outbox::new(DUE).send(sql, event).await?;
    Ok(Vote::Yes)
}

/// Handles the messages about payments to charge.
#[derive(Clone)]
struct Cashier {
    http: HttpClient,
    charges: String,
}

impl Cashier {
    async fn charge(self, sql: &mut PostgresConnection, due: Message) -> Result<(), BoxError> {
        let payment: Payment = serde_json::from_slice(&due.payload)?;
        // The message's key is the id of the order's transaction. If the process crashes before the local
        // commit, the call is retried with the same key.
        self.http.call(&self.charges, &due.key, &payment).await?;
        let note = "update payments set charged = clock_timestamp() where id = $1";
        sql.execute(note, &[&due.key]).await?;
        let event = Event {
            key: &due.key,
            kind: "PaymentReceived",
            payload: b"",
        };
        Outbox::new(RECEIVED).send(sql, event).await?;
        Ok(())
    }
}

/// Runs the service until it fails.
pub async fn run(settings: PaymentServiceSettings) -> Result<(), BoxError> {
    let database = PostgresConnector::new(&settings.database, None).await?;
    let mut sql = database.connect().await?;
    sql.batch_execute(include_str!("../schema/payments.sql")).await?;
    create_consumer_tables(&mut sql).await?;

    // The relay starts first, because it creates the tables of the outbox, which the participant's operations
    // use.
    let publisher = NatsPublisher::new(NatsOptions::new(&settings.broker));
    let _relay = Relay::start(RelayOptions::new(&settings.database, "payments"), publisher).await?;

    let cluster = Cluster::new("shop", &settings.coordinators)?;
    let mut options = cluster.participant("payments", &settings.listen)?;
    options.in_flight = IN_FLIGHT;
    let payments = Postgres::connect(&settings.database, &options).await?;
    let participant = Participant::spawn(options, payments.on("promise", promise)).await?;

    let mut options = NatsOptions::new(&settings.broker);
    // The first payment may be due before this service subscribes.
    options.start = Some(Start::First);
    let cashier = Cashier {
        http: HttpClient::default(),
        charges: settings.charges,
    };
    let consumer = Consumer::new(
        Inbox::new("cashier"),
        NatsSubscriber::new(options, DUE, "cashier"),
        database,
    );
    let handler = async move |sql: &mut PostgresConnection, due: Message| cashier.charge(sql, due).await;
    tokio::select! {
        served = participant.wait() => served?,
        () = consumer.run_in_transaction(handler, pending()) => {}
    }
    Ok(())
}
