//! The load: SQL transactions that send orders through the outbox.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use rand::Rng as _;
use rand::rngs::StdRng;
use tokio::select;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use unanimo_messages::{
    BoxError, Connection as _, Database as _, Event, Outbox, PostgresConnection, PostgresConnector,
};

use super::broker::ORDERS;
use crate::random::Seed;

/// The number of different keys.
pub(super) const KEYS: u64 = 64;

/// The number of concurrent writers, and each writer's pause between transactions. Together they limit the load to 80 messages a second,
/// which an unoptimised build can handle.
const WRITERS: u64 = 4;
const PAUSE: Duration = Duration::from_millis(50);

/// Backpressure: writers pause above this number of messages in flight, because on a busy machine they outpace the consumers.
const MAX_IN_FLIGHT: i64 = 1000;
const COUNT_IN_FLIGHT: &str = "select (select coalesce(sum(number), 0) from sent)::bigint \
     - (select count(*) from (select distinct key, number from billed) effect)";
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);

/// Increments the counter of a key. The row is locked until the commit, so the numbers follow commit order without gaps.
const COUNT: &str = "update sent set number = number + 1 where key = $1 returning number";

/// Sends orders until this time. Returns the number of transactions whose commit was confirmed.
pub(super) async fn send_orders(database: &PostgresConnector, seed: Seed, until: Instant) -> u64 {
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
async fn measure(database: &PostgresConnector, in_flight: &AtomicI64) {
    loop {
        let measured = async {
            let sql = database.connect().await?;
            let row = sql.query_one(COUNT_IN_FLIGHT, &[]).await?;
            Ok::<i64, BoxError>(row.try_get(0)?)
        };
        // The query fails while the database is down.
        if let Ok(number) = measured.await {
            in_flight.store(number, Ordering::Relaxed);
        }
        sleep(MEASURE_INTERVAL).await;
    }
}

async fn write(
    database: PostgresConnector,
    mut random: StdRng,
    until: Instant,
    in_flight: Arc<AtomicI64>,
) -> u64 {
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
    database: &PostgresConnector,
    connection: Option<PostgresConnection>,
    key: &str,
) -> Result<PostgresConnection, BoxError> {
    let mut sql = match connection {
        Some(connection) => connection,
        None => database.connect().await?,
    };
    sql.begin().await?;
    let counted = sql.query_one(COUNT, &[&key]).await?;
    let number: i64 = counted.try_get(0)?;
    let payload = number.to_string();
    let event = Event {
        key,
        kind: "OrderPlaced",
        payload: payload.as_bytes(),
    };
    Outbox::new(ORDERS).send(&mut sql, event).await?;
    sql.commit().await?;
    Ok(sql)
}
