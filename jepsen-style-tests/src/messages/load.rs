//! The load: SQL transactions that send orders through the outbox.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::select;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use unanimo_messages::{BoxError, Connection as _, Database as _, Event, Outbox, Sql as _, Value};

use super::broker::ORDERS;
use super::database::{AnyConnection, AnyConnector, in_dialect};
use crate::random::Seed;

/// The number of different keys.
pub(super) const KEYS: u64 = 64;

/// The number of concurrent writers, and each writer's pause between transactions. Together they limit the
/// load to 80 messages a second, which an unoptimised build can handle.
const WRITERS: u64 = 4;
const PAUSE: Duration = Duration::from_millis(50);

/// Backpressure: writers pause above this number of messages in flight, because on a busy machine they
/// outpace the consumers.
const MAX_IN_FLIGHT: i64 = 1000;
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// Increments the counter of a key. The row is locked until the commit, so the numbers follow commit order
/// without gaps.
const COUNT: [&str; 2] = [
    "update sent set number = number + 1 where order_key = $1",
    "update sent set number = number + 1 where order_key = ?",
];
const READ_COUNTER: [&str; 2] = [
    "select number from sent where order_key = $1",
    "select number from sent where order_key = ?",
];

/// The number of orders that were sent, and have not been billed, which is their last effect.
pub(super) async fn count_in_flight(sql: &mut AnyConnection) -> Result<i64, BoxError> {
    let counters = sql.query("select number from sent", &[]).await?;
    let sent: i64 = counters.iter().map(|row| row.integer(0)).sum();
    let billed = "select count(*) from (select distinct order_key, number from billed) effect";
    Ok(sent - i64::try_from(sql.count(billed).await?)?)
}

/// Sends orders until this time. Returns the number of transactions whose commit was confirmed.
pub(super) async fn send_orders(database: &AnyConnector, seed: Seed, until: Instant) -> u64 {
    let (mut writers, in_flight) = (JoinSet::new(), Arc::new(AtomicI64::new(0)));
    for number in 0..WRITERS {
        let random = seed.stream(&format!("writer-{number}"));
        writers.spawn(write(database.clone(), random, until, Arc::clone(&in_flight)));
    }
    select! {
        confirmed = writers.join_all() => confirmed.into_iter().sum(),
        () = measure(database, &in_flight) => unreachable!("the measurement loop never returns"),
    }
}

/// Measures the number of messages in flight periodically.
async fn measure(database: &AnyConnector, in_flight: &AtomicI64) {
    loop {
        let measured = async { count_in_flight(&mut database.connect().await?).await };
        // The query fails while the database is down.
        if let Ok(number) = measured.await {
            in_flight.store(number, Ordering::Relaxed);
        }
        sleep(MEASURE_INTERVAL).await;
    }
}

async fn write(database: AnyConnector, mut random: StdRng, until: Instant, in_flight: Arc<AtomicI64>) -> u64 {
    let (mut confirmed, mut connection) = (0, None);
    while Instant::now() < until {
        if in_flight.load(Ordering::Relaxed) > MAX_IN_FLIGHT {
            sleep(PAUSE).await;
            continue;
        }
        let key = random.random_range(0..KEYS).to_string();
        connection = match send(&database, connection.take(), &key).await {
            Ok(open) => {
                confirmed += 1;
                Some(open)
            }
            Err(error) => {
                // The transaction may have committed. The audit learns from the database whether it did.
                tracing::debug!(%error, "a transaction of the load failed");
                None
            }
        };
        sleep(PAUSE).await;
    }
    confirmed
}

/// Sends an order in a transaction, and returns the connection.
async fn send(
    database: &AnyConnector,
    connection: Option<AnyConnection>,
    key: &str,
) -> Result<AnyConnection, BoxError> {
    let mut sql = match connection {
        Some(connection) => connection,
        None => database.connect().await?,
    };
    sql.begin().await?;
    let values = [Value::Text(key)];
    sql.execute(in_dialect(&sql, COUNT), &values).await?;
    let counted = sql.query(in_dialect(&sql, READ_COUNTER), &values).await?;
    let payload = counted
        .first()
        .ok_or("the key has no counter")?
        .integer(0)
        .to_string();
    let event = Event {
        key,
        kind: "OrderPlaced",
        payload: payload.as_bytes(),
    };
    Outbox::new(ORDERS).send(&mut sql, event).await?;
    sql.commit().await?;
    Ok(sql)
}
