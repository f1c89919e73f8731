//! The services. Each has a database of its own, with the tables in the folder `schema`.

use unanimo::mariadb::{MariaDb, mysql_async::prelude::Queryable as _};
use unanimo::messages::{Consumer, Database as _, Event, Inbox, Message, Outbox, Relay, RelayOptions};
use unanimo::messages::{PostgresConnection, PostgresConnector, create_consumer_tables};
use unanimo::postgres::{Postgres, Sql};
use unanimo::redis::{RedisOptions, RedisPublisher, RedisSubscriber, Start};
use unanimo::{BoxError, Cluster, Participant, Vote};

use crate::{Payment, Refusal};

const LIMIT: u32 = 50_000;

/// Keeps the payers' balances in PostgreSQL, and relays its events to Redis.
pub async fn wallet(cluster: &Cluster, address: &str, database: &str, redis: &str) -> Result<(), BoxError> {
    let publisher = RedisPublisher::new(RedisOptions::new(redis));
    let _relay = Relay::start(RelayOptions::new(database, "wallet"), publisher).await?;
    let options = cluster.participant("wallet", address)?;
    let wallet = Postgres::connect(database, &options).await?.on("debit", debit);
    Ok(Participant::spawn(options, wallet).await?.wait().await?)
}

async fn debit(sql: &mut Sql, payment: Payment) -> Result<Vote, BoxError> {
    let debit = "update accounts set cents = cents - $2 where name = $1 and cents >= $2 returning cents";
    let cents = i64::from(payment.cents.get());
    let Some(row) = sql.query_opt(debit, &[&payment.payer, &cents]).await? else {
        return Ok(Vote::refuse(Refusal::InsufficientFunds));
    };
    // The event commits with the payment, or not at all.
    let event = Event {
        key: &payment.payer,
        kind: "Paid",
        payload: &serde_json::to_vec(&payment)?,
    };
    Outbox::new("payments").send(sql, event).await?;
    Ok(Vote::yes(row.get::<_, i64>("cents")))
}

/// Records in MariaDB what the payees have received.
pub async fn ledger(cluster: &Cluster, address: &str, database: &str, folder: &str) -> Result<(), BoxError> {
    let options = cluster.participant("ledger", address)?.with_folder(folder);
    let ledger = MariaDb::connect(database, &options).await?.xa().await?;
    let ledger = ledger.on("credit", async |sql, payment: Payment| {
        if payment.cents.get() > LIMIT {
            return Ok(Vote::refuse(Refusal::OverLimit { limit: LIMIT }));
        }
        let insert = "insert into entries (payee, cents, reference) values (?, ?, ?)";
        let entry = (payment.payee, payment.cents.get(), payment.reference);
        sql.exec_drop(insert, entry).await?;
        Ok(Vote::Yes)
    });
    Ok(Participant::spawn(options, ledger).await?.wait().await?)
}

/// Writes a receipt for each event. Redis may deliver an event twice, and the inbox skips the copy.
pub async fn receipts(database: &str, redis: &str) -> Result<(), BoxError> {
    let database = PostgresConnector::new(database, None).await?;
    create_consumer_tables(&mut database.connect().await?).await?;
    let mut options = RedisOptions::new(redis);
    options.start = Some(Start::First);
    let events = RedisSubscriber::new(options, "payments", "receipts");
    let consumer = Consumer::new(Inbox::new("receipts"), events, database);
    consumer.run_in_transaction(write, std::future::pending()).await;
    Ok(())
}

async fn write(sql: &mut PostgresConnection, event: Message) -> Result<(), BoxError> {
    let paid: Payment = serde_json::from_slice(&event.payload)?;
    let (insert, cents) = ("insert into receipts values ($1, $2, $3)", paid.cents.get());
    sql.execute(insert, &[&paid.payer, &i64::from(cents), &paid.reference])
        .await?;
    Ok(())
}
