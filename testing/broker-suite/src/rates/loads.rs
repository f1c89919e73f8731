//! Measures a relay and then a consumer under four loads: small and large messages, with one key and with a
//! million.
//!
//! For each load the relay polls a backlog until the time is up, and a consumer then handles what the broker
//! has confirmed, with a mark in its inbox for each message. Payloads are one repeated letter, which
//! PostgreSQL compresses, so that the figures are those of the broker and its adapter. Memory is that of this
//! process, including what the allocator has kept from earlier loads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::future::try_join_all;
use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_postgres::Client;
use unanimo_messages::{
    BoxError, Consumer, Inbox, Message, PostgresConnection, PostgresConnector, Publisher, Relay,
    RelayOptions, Subscriber, create_consumer_tables,
};

use super::{Options, RecordingPublisher, TOPIC, measure_delays, memory, reset_peak, start_database};

const SMALL: usize = 200;
/// Leaves room for the headers, because NATS and SQS accept 1 MiB in all.
const LARGE: usize = (1 << 20) - 4096;

/// The backlog of large messages. More than a subscriber prefetches.
const LARGE_BACKLOG: u64 = 400;

/// The topic, the size of the payload, and the number of keys.
const LOADS: [(&str, usize, u64); 4] = [
    ("small-one", SMALL, 1),
    ("small-many", SMALL, 1_000_000),
    ("large-one", LARGE, 1),
    ("large-many", LARGE, 1_000_000),
];

pub(super) async fn measure<P: Publisher, S: Subscriber>(
    options: &Options,
    connect: impl AsyncFn(&str) -> Result<P, BoxError>,
    subscribe: impl Fn(&str) -> Result<S, BoxError>,
) -> Result<(), BoxError> {
    let duration = Duration::try_from_secs_f64(options.seconds)?;
    let (server, mut sql) = start_database("logical").await?;
    let url = server.url("postgres");
    create_consumer_tables(&mut sql).await?;
    // A first message opens the connection and declares the queue, which is not measured.
    let warm_up = async |topic: &str| -> Result<RecordingPublisher<P>, BoxError> {
        let publisher = connect(topic).await?;
        let [id, source, key, kind, topic] = [topic, "rates", "0", "Paid", topic].map(str::to_owned);
        publisher
            .publish(&Message {
                id,
                source,
                topic,
                key,
                kind,
                ..Message::default()
            })
            .await?;
        Ok(RecordingPublisher::new(publisher))
    };
    let (publishers, timed) = tokio::try_join!(
        try_join_all(LOADS.map(|(topic, ..)| warm_up(topic))),
        warm_up(TOPIC)
    )?;

    // First, because the broker may still be writing the large messages after their turn.
    println!("delays with follow_log:");
    let (confirmed, mut following) = (Arc::clone(&timed.confirmed), RelayOptions::new(&url, "rates"));
    following.follow_log = true;
    let relay = Relay::start(following, timed).await?;
    super::wait_for_query(&sql, super::IS_STREAMING).await?;
    let delays = measure_delays(&url, duration, &confirmed).await?;
    relay.stop().await;

    let mut loads = Vec::new();
    for ((topic, bytes, keys), publisher) in LOADS.into_iter().zip(publishers) {
        println!("{bytes} bytes, {keys} keys:");
        let backlog = if bytes == LARGE {
            LARGE_BACKLOG
        } else {
            options.backlog
        };
        fill(&sql, topic, bytes, keys, backlog).await?;
        let confirmed = Arc::clone(&publisher.confirmed);
        let measurement = Measurement::begin("relay");
        let relay = Relay::start(RelayOptions::new(&url, "rates"), publisher).await?;
        let relayed = measurement.end(&confirmed.count, backlog, duration).await;
        relay.stop().await;
        let stored = confirmed.count.load(Ordering::Relaxed);
        let consumed = consume(&url, || subscribe(topic), stored, duration).await?;
        loads.push(json!({ "bytes": bytes, "keys": keys, "relay": relayed, "consumer": consumed }));
    }
    if options.json {
        println!("{}", json!({ "delays": delays, "loads": loads }));
    }
    Ok(())
}

/// Replaces the outbox's messages. Up to `keys` of them have distinct keys, which are scattered over that
/// range.
async fn fill(sql: &Client, topic: &str, bytes: usize, keys: u64, messages: u64) -> Result<(), BoxError> {
    // The payload is stored first, so that it is compressed only once.
    let fill = format!(
        "delete from unanimo_outbox; \
         create temporary table sample on commit drop as select repeat('x', {bytes})::bytea as payload; \
         insert into unanimo_outbox (id, aggregatetype, aggregateid, type, payload) \
         select gen_random_uuid(), '{topic}', n::bigint * 7919 % {keys}, 'Paid', payload from sample, generate_series(1, {messages}) n"
    );
    sql.batch_execute(&fill).await?;
    Ok(sql.batch_execute("vacuum analyze unanimo_outbox").await?)
}

async fn consume<S: Subscriber>(
    url: &str,
    subscribe: impl Fn() -> Result<S, BoxError>,
    messages: u64,
    duration: Duration,
) -> Result<Value, BoxError> {
    static HANDLED: AtomicU64 = AtomicU64::new(0);
    async fn handle(_: &mut PostgresConnection, _: Message) -> Result<(), BoxError> {
        HANDLED.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
    HANDLED.store(0, Ordering::Relaxed);
    let database = PostgresConnector::new(url, None).await?;
    let (measurement, mut figures) = (Measurement::begin("consumer"), Value::Null);
    let stop = async { figures = measurement.end(&HANDLED, messages, duration).await };
    Consumer::new(Inbox::new("rates"), subscribe()?, database)
        .run_in_transaction(handle, stop)
        .await;
    Ok(figures)
}

/// A rate and a peak of memory that are being measured.
struct Measurement {
    name: &'static str,
    begun: Instant,
    before: u64,
}

impl Measurement {
    fn begin(name: &'static str) -> Self {
        Self {
            name,
            before: reset_peak(),
            begun: Instant::now(),
        }
    }

    /// Waits until `count` reaches `messages` or the time is up, and prints the figures.
    async fn end(self, count: &AtomicU64, messages: u64, duration: Duration) -> Value {
        let Self { name, begun, before } = self;
        while count.load(Ordering::Relaxed) < messages && begun.elapsed() < duration {
            sleep(Duration::from_millis(5)).await;
        }
        let (count, peak) = (count.load(Ordering::Relaxed), memory("VmHWM:"));
        let rate = count as f64 / begun.elapsed().as_secs_f64();
        println!(
            "  {name}: {rate:.0} messages a second ({count} in all), with {peak} MiB of memory at most, {before} before"
        );
        json!({ "rate": rate, "messages": count, "before_mib": before, "peak_mib": peak })
    }
}
