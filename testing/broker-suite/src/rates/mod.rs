//! Measures a relay on a private PostgreSQL server, first with polling and then with logical replication
//! (`follow_log`): the overhead of a message for the transaction that writes it, the delay from the commit to
//! the broker's confirmation, throughput and memory use while draining a backlog, and the query rate of an
//! idle relay. With `--loads` it measures the delay, and a relay and a consumer with messages of different
//! sizes and keys.

mod loads;
mod writers;

use std::collections::HashMap;
use std::fs;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};
use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_messages::{BoxError, Message, Outbox, PublishError, Publisher, Relay, RelayOptions, Subscriber};
use writers::{Mode, Turn, Writers};

/// The topic of the messages that are not part of a load.
const TOPIC: &str = "accounts";

const USAGE: &str = "usage: [SECONDS [BACKLOG]] [--loads] [--json]";

/// The kind of the messages whose delay is measured.
const TIMED: &str = "Timed";

const ACCOUNTS: u64 = 10_000;

/// The prefix of the relay's statements in the server's log.
const RELAY_STATEMENT: &str = "unanimo-relay LOG:";

const IS_STREAMING: &str = "select exists (select from pg_stat_replication where state = 'streaming')";

/// The arguments of the command line.
pub struct Options {
    seconds: f64,
    backlog: u64,
    loads: bool,
    json: bool,
}

impl Options {
    /// Reads this process's arguments.
    pub fn parse() -> Result<Self, BoxError> {
        let arguments = std::env::args().skip(1);
        let (flags, numbers): (Vec<String>, Vec<String>) =
            arguments.partition(|argument| argument.starts_with('-'));
        if flags.iter().any(|flag| flag != "--json" && flag != "--loads") || numbers.len() > 2 {
            return Err(USAGE.into());
        }
        let has = |name: &str| flags.iter().any(|flag| flag == name);
        let loads = has("--loads");
        Ok(Self {
            seconds: numbers
                .first()
                .map_or(Ok(if loads { 2.0 } else { 3.0 }), |number| number.parse())?,
            backlog: numbers
                .get(1)
                .map_or(Ok(if loads { 50_000 } else { 100_000 }), |number| number.parse())?,
            loads,
            json: has("--json"),
        })
    }
}

/// Measures a relay with this broker, and prints the results. With `--json` the first line has the
/// parameters, and the last line has all results. `connect` creates a topic if it is missing, and empties it
/// if its length affects the rate. A subscriber starts at the first message.
pub async fn measure<P: Publisher, S: Subscriber>(
    broker: &str,
    options: &Options,
    connect: impl AsyncFn(&str) -> Result<P, BoxError>,
    subscribe: impl Fn(&str) -> Result<S, BoxError>,
) -> Result<(), BoxError> {
    if options.json {
        let Options { seconds, backlog, .. } = options;
        println!(
            "{}",
            json!({ "broker": broker, "seconds": seconds, "backlog": backlog })
        );
    }
    if options.loads {
        return loads::measure(options, connect, subscribe).await;
    }
    let polling = measure_source(options, false, connect(TOPIC).await?).await?;
    let log = measure_source(options, true, connect(TOPIC).await?).await?;
    if options.json {
        println!("{}", json!({ "polling": polling, "log": log }));
    }
    Ok(())
}

async fn measure_source<P: Publisher>(
    options: &Options,
    follow_log: bool,
    publisher: P,
) -> Result<serde_json::Value, BoxError> {
    let (source, level) = match follow_log {
        true => ("log", "logical"),
        false => ("polling", "replica"),
    };
    println!("{source}:");
    let (server, sql) = start_database(level).await?;
    let url = server.url("postgres");
    let duration = Duration::try_from_secs_f64(options.seconds)?;
    let writers = writers::compare(&url, duration).await?;

    sql.batch_execute("truncate unanimo_outbox").await?;
    let publisher = RecordingPublisher::new(publisher);
    let confirmed = Arc::clone(&publisher.confirmed);
    let mut relay = RelayOptions::new(&url, "rates");
    relay.follow_log = follow_log;
    let before = reset_peak();
    // Logical replication does not stream messages that were committed before the relay's start. So with
    // `follow_log` the backlog is written after the start, and the measured time includes the writes.
    let (relay, begun) = if follow_log {
        let relay = Relay::start(relay, publisher).await?;
        wait_for_query(&sql, IS_STREAMING).await?;
        let begun = Instant::now();
        fill(&sql, options.backlog).await?;
        (relay, begun)
    } else {
        fill(&sql, options.backlog).await?;
        let begun = Instant::now();
        (Relay::start(relay, publisher).await?, begun)
    };
    while confirmed.count.load(Ordering::Relaxed) < options.backlog {
        sleep(Duration::from_millis(10)).await;
    }
    let rate = options.backlog as f64 / begun.elapsed().as_secs_f64();
    let peak = memory("VmHWM:");
    println!("  backlog: {rate:.0} messages a second, with {peak} MiB of memory at most, {before} before");
    let backlog = json!({ "rate": rate, "before_mib": before, "peak_mib": peak });

    let delays = measure_delays(&url, duration, &confirmed).await?;
    let idle = measure_idle(&server, &sql, duration).await?;
    relay.stop().await;
    Ok(json!({ "writers": writers, "backlog": backlog, "delays": delays, "idle_queries": idle }))
}

/// Starts a server with this `wal_level`, and creates the accounts and the outbox.
async fn start_database(level: &'static str) -> Result<(PostgresServer, Client), BoxError> {
    let settings = [("wal_level", level), ("log_line_prefix", "%a ")];
    let start = move || PostgresServer::start(&fresh_folder(), &settings);
    let server = tokio::task::spawn_blocking(start).await??;
    let mut sql = connect(&server.url("postgres")).await?;
    let accounts = format!(
        "create table accounts (id bigint primary key, balance bigint not null); \
         insert into accounts select id, 0 from generate_series(0, {ACCOUNTS} - 1) id"
    );
    sql.batch_execute(&accounts).await?;
    Outbox::create_tables(&mut sql).await?;
    Ok((server, sql))
}

/// Measures the queries per second of an idle relay, by counting them in the server's log. The server's
/// statistics are unsuitable: they include autovacuum, and sessions report to them up to ten seconds late.
async fn measure_idle(server: &PostgresServer, sql: &Client, duration: Duration) -> Result<f64, BoxError> {
    wait_for_query(sql, "select not exists (select from unanimo_outbox)").await?;
    sql.batch_execute("alter system set log_statement = 'all'")
        .await?;
    sql.batch_execute("select pg_reload_conf()").await?;
    let logged = || fs::read_to_string(server.log()).map(|log| log.matches(RELAY_STATEMENT).count());
    // Waits for the first logged statement, which shows that the relay's session has the new setting.
    let earlier = logged()?;
    while logged()? == earlier {
        sleep(Duration::from_millis(1)).await;
    }
    let (before, begun) = (logged()?, Instant::now());
    sleep(duration).await;
    let rate = (logged()? - before) as f64 / begun.elapsed().as_secs_f64();
    println!("  idle: {rate:.1} queries a second");
    Ok(rate)
}

/// Waits until a query returns true.
async fn wait_for_query(sql: &Client, query: &str) -> Result<(), BoxError> {
    while !sql.query_one(query, &[]).await?.try_get::<_, bool>(0)? {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Writes the backlog in transactions of up to a thousand messages, each message with a different key.
async fn fill(sql: &Client, messages: u64) -> Result<(), BoxError> {
    const KEYS: u64 = 1000;
    for first in (0..messages).step_by(KEYS as usize) {
        let count = KEYS.min(messages - first);
        let fill = format!(
            "insert into unanimo_outbox (id, aggregatetype, aggregateid, type, payload) \
             select gen_random_uuid(), '{TOPIC}', n, 'Paid', repeat('x', 200)::bytea from generate_series(1, {count}) n"
        );
        sql.batch_execute(&fill).await?;
    }
    Ok(())
}

/// The delay from a commit to the broker's confirmation, measured with one client that pauses between
/// transactions, and with 16 that do not.
async fn measure_delays(
    url: &str,
    duration: Duration,
    confirmed: &Confirmations,
) -> Result<Vec<serde_json::Value>, BoxError> {
    let mut figures = Vec::new();
    for (clients, mode) in [
        (1, Mode::SendAndPause(Duration::from_millis(20))),
        (16, Mode::Send),
    ] {
        confirmed.times().clear();
        let mut writers = Writers::connect(url, clients).await?;
        let Turn { rate, commits } = writers.write(duration, mode).await?;
        while confirmed.times().len() < commits.len() {
            sleep(Duration::from_millis(10)).await;
        }
        let times = confirmed.times().clone();
        let delay = |(number, committed): &(u64, Instant)| {
            Some(times.get(number)?.end.saturating_duration_since(*committed))
        };
        let delays: Vec<Duration> = commits.iter().filter_map(delay).collect();
        let (median, p99) = (percentile(delays.clone(), 50), percentile(delays, 99));
        let publish = percentile(times.values().map(|call| call.end - call.start).collect(), 50);
        println!(
            "  {rate:.0} messages a second: confirmed {median:.1} ms after the commit ({publish:.1} ms after the publish), the 99th \
             percentile {p99:.1} ms"
        );
        figures.push(json!({ "clients": clients, "rate": rate, "p50_ms": median, "p99_ms": p99, "publish_p50_ms": publish }));
    }
    Ok(figures)
}

/// In milliseconds.
fn percentile(mut delays: Vec<Duration>, percent: usize) -> f64 {
    delays.sort_unstable();
    let delay = delays.get(delays.len() * percent / 100);
    delay.copied().unwrap_or_default().as_secs_f64() * 1000.0
}

#[derive(Default)]
struct Confirmations {
    count: AtomicU64,
    /// From the publish to the confirmation of each message whose delay is measured, by number.
    times: Mutex<HashMap<u64, Range<Instant>>>,
}

impl Confirmations {
    fn times(&self) -> MutexGuard<'_, HashMap<u64, Range<Instant>>> {
        self.times.lock()
    }
}

/// A publisher that records its confirmations.
struct RecordingPublisher<P> {
    publisher: P,
    confirmed: Arc<Confirmations>,
}

impl<P> RecordingPublisher<P> {
    fn new(publisher: P) -> Self {
        Self {
            publisher,
            confirmed: Arc::default(),
        }
    }
}

impl<P: Publisher> Publisher for RecordingPublisher<P> {
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        let begun = Instant::now();
        self.publisher.publish(message).await?;
        self.confirmed.count.fetch_add(1, Ordering::Relaxed);
        if message.kind == TIMED
            && let Some(number) = message.payload.first_chunk()
        {
            let number = u64::from_be_bytes(*number);
            self.confirmed.times().insert(number, begun..Instant::now());
        }
        Ok(())
    }
}

async fn connect(url: &str) -> Result<Client, BoxError> {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Resets the process's peak of resident memory, if the system allows it. Returns the current value in MiB.
fn reset_peak() -> u64 {
    let _ = fs::write("/proc/self/clear_refs", "5");
    memory("VmRSS:")
}

/// The value of a line in `/proc/self/status`, in MiB.
fn memory(line: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let found = status.lines().find_map(|one| one.strip_prefix(line));
    let kilobytes = found.and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok());
    kilobytes.unwrap_or_default() / 1024
}

/// The lower quartile, the median and the upper quartile.
pub fn quartiles(mut values: Vec<f64>) -> [f64; 3] {
    values.sort_by(f64::total_cmp);
    [1, 2, 3].map(|quarter| values[(values.len() - 1) * quarter / 4])
}
