//! The relay's loop while it owns the outbox: reads, sends and deletes concurrently.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use unanimo_sql::BoxError;
use unanimo_trace::LogLimiter;
use unanimo_values::Backoff;

use crate::message::Message;
use crate::outage::Causes;
use crate::publisher::{PublishError, Publisher};
use crate::relay::metrics::RelayMetrics;
use crate::relay::queues::{OutboxRow, PublishOutcome, Queues};
use crate::relay::store::Store;

/// Maximum messages in one read.
const PAGE: usize = 512;

/// Polling intervals while idle and while busy. With a longer interval each read and each deletion has a
/// larger batch.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(60);
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Linger: minimum time between two reads that logical replication has triggered, so that the second one
/// returns a batch.
const LINGER: Duration = Duration::from_millis(2);

/// Interval at which stopped keys are counted.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout of a call to the broker, in case the publisher has none.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Grace period for calls in flight when the relay stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// Minimum time between two equal log lines.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of log lines that are kept to suppress duplicates.
const REPORTS: usize = 256;

/// The result of a call to the broker.
type Call = (OutboxRow, Result<(), PublishError>);

pub(crate) struct RelaySession {
    publisher: Arc<dyn AnyPublisher>,
    queues: Queues,
    calls: JoinSet<Call>,
    /// Polling backoff while busy, because a broker may take a minute to reply. Reset when a message is read
    /// or confirmed.
    busy_backoff: Backoff,
    metrics: Arc<RelayMetrics>,
    /// When the database last answered all calls of an iteration.
    answered_at: watch::Sender<Instant>,
    /// The rate limit of each log line, by its text.
    log_limits: HashMap<String, LogLimiter>,
    /// The logged causes of each topic's outage.
    causes: HashMap<String, Causes>,
}

impl RelaySession {
    pub(crate) fn new(
        publisher: Arc<dyn AnyPublisher>,
        in_flight: usize,
        metrics: Arc<RelayMetrics>,
        answered_at: watch::Sender<Instant>,
    ) -> Self {
        Self {
            publisher,
            queues: Queues::new(in_flight),
            calls: JoinSet::new(),
            busy_backoff: Backoff::new(BUSY_POLL_INTERVAL, IDLE_POLL_INTERVAL),
            metrics,
            answered_at,
            log_limits: HashMap::new(),
            causes: HashMap::new(),
        }
    }

    /// Relays messages until `stop` is true, or the database fails.
    pub(crate) async fn run(
        mut self,
        store: &mut impl Store,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<(), BoxError> {
        let (mut count_at, mut clean_up_at) = (Instant::now(), Instant::now());
        while !*stop.borrow() {
            let begun = Instant::now();
            if begun >= count_at {
                let stopped = self.send_during(store.count_stopped()).await?;
                self.metrics.set_stopped(stopped);
                count_at = begun + COUNT_INTERVAL;
            }
            // Checked before the read: a long pause is safe only if replication was active before the read,
            // because replication does not report commits from before its start.
            let log_pause = store.log_pause();
            let has_more = self.read(store).await?;
            // Calls to the broker continue during the clean-up.
            if begun >= clean_up_at || self.queues.room() < PAGE {
                self.clean_up(store).await?;
                clean_up_at = begun + BUSY_POLL_INTERVAL;
            }
            self.answered_at.send_replace(Instant::now());
            if has_more && self.queues.room() >= PAGE {
                continue;
            }
            let pause = match log_pause {
                _ if self.queues.is_busy() => self.busy_backoff.next_delay(),
                Some(pause) if self.queues.is_idle() => pause,
                _ => IDLE_POLL_INTERVAL,
            };
            // Backpressure: at the limit of calls or of memory, new messages would only wait. A later read
            // returns them in a larger batch.
            let wakes_on_commit = self.queues.has_free_calls() && self.queues.room() >= PAGE;
            let waiting = async {
                let committed = async {
                    store.committed().await;
                    sleep_until(begun + LINGER).await;
                };
                tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => {}
                    () = committed, if wakes_on_commit => {}
                    () = sleep_until(begun + pause) => {}
                }
            };
            self.send_during(waiting).await;
        }
        self.queues.close();
        let deadline = Instant::now() + SHUTDOWN_GRACE;
        while let Ok(Some(ended)) = timeout_at(deadline, self.calls.join_next()).await {
            self.finish(ended);
        }
        // The next relay sends the messages in flight again.
        self.calls.abort_all();
        self.clean_up(store).await
    }

    /// Reads messages, if they fit. True if there may be more.
    async fn read(&mut self, store: &mut impl Store) -> Result<bool, BoxError> {
        if self.queues.must_rewind() {
            self.send_during(store.rewind()).await?;
        }
        self.metrics.set_unavailable(self.queues.count_unavailable());
        if self.queues.room() < PAGE {
            self.queues.end_pass();
            return Ok(true);
        }
        let except = self.queues.excluded_topics();
        let page = self.send_during(store.read(&except, PAGE)).await?;
        if !page.rows.is_empty() {
            self.busy_backoff.reset();
        }
        self.queues.add(page.rows);
        if !page.has_more {
            self.queues.end_pass();
        }
        Ok(page.has_more)
    }

    /// Stores refusals, and deletes confirmed messages.
    async fn clean_up(&mut self, store: &mut impl Store) -> Result<(), BoxError> {
        let refused = self.queues.refused();
        if !refused.is_empty() {
            self.send_during(store.stop(&refused)).await?;
            self.queues.forget_refusals(refused.len());
        }
        let confirmed = self.queues.confirmed();
        if !confirmed.is_empty() {
            self.send_during(store.delete(&confirmed)).await?;
            self.queues.forget(&confirmed);
            self.busy_backoff.reset();
        }
        Ok(())
    }

    /// Runs `other`, and sends messages concurrently.
    async fn send_during<T>(&mut self, other: impl Future<Output = T>) -> T {
        let mut other = pin!(other);
        loop {
            while let Some(row) = self.queues.next(Instant::now()) {
                self.calls.spawn(call(Arc::clone(&self.publisher), row));
            }
            let retry = self.queues.next_retry();
            tokio::select! {
                done = &mut other => return done,
                Some(ended) = self.calls.join_next() => {
                    self.finish(ended);
                    while let Some(ended) = self.calls.try_join_next() {
                        self.finish(ended);
                    }
                }
                () = sleep_until(retry.unwrap_or_else(Instant::now)), if retry.is_some() => {}
            }
        }
    }

    fn finish(&mut self, ended: Result<Call, JoinError>) {
        // Calls do not panic, and are cancelled only with the runtime.
        let Ok((row, result)) = ended else { return };
        let (topic, id, time) = (
            row.message.topic.clone(),
            row.message.id.clone(),
            row.message.time,
        );
        match self.queues.finish(row, result, Instant::now()) {
            PublishOutcome::Confirmed => self.metrics.confirm(time),
            PublishOutcome::Refused { reason } => {
                self.metrics.refuse();
                if self.admit_log_line(format!("{topic}: {reason}")) {
                    tracing::error!(%topic, message = %id, %reason, "the broker refused a message; later messages with its \
                        key are blocked: correct the cause, then retry or drop it with `unanimo messages`");
                }
            }
            PublishOutcome::Unavailable { reason } => {
                let causes = self.causes.get(&topic);
                let must_log = causes.is_none_or(|causes| causes.needs_logging(&reason));
                // If the same line was logged recently, it is postponed: a later retry logs it, unless the
                // outage is over by then.
                if must_log && self.admit_log_line(format!("{topic}: {reason}")) {
                    self.causes.entry(topic.clone()).or_default().add(&reason);
                    tracing::warn!(%topic, %reason, "publish failed; messages wait in the outbox, retrying with backoff");
                }
            }
        }
        if !self.queues.is_unavailable(&topic) && self.causes.remove(&topic).is_some() {
            tracing::info!(%topic, "publishing resumed");
        }
    }

    /// Whether a line with this text may be logged now, which counts against its rate limit.
    fn admit_log_line(&mut self, text: String) -> bool {
        if self.log_limits.len() >= REPORTS {
            self.log_limits.clear();
        }
        let limit = self
            .log_limits
            .entry(text)
            .or_insert(LogLimiter::once_per(REPORT_INTERVAL));
        limit.admit().is_some()
    }
}

/// Sends a message. If the publisher panics, the message counts as refused.
async fn call(publisher: Arc<dyn AnyPublisher>, row: OutboxRow) -> Call {
    let publishing = async { timeout(CALL_TIMEOUT, publisher.publish_boxed(&row.message)).await };
    let result = match AssertUnwindSafe(publishing).catch_unwind().await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(PublishError::Unavailable {
            reason: format!("publish timed out after {CALL_TIMEOUT:?}"),
        }),
        Err(_) => Err(PublishError::Refused {
            reason: "the publisher panicked; see the log for the panic message".to_owned(),
        }),
    };
    (row, result)
}

/// Object-safe form of [`Publisher`], so that the relay is compiled once, and not for each broker.
pub(crate) trait AnyPublisher: Send + Sync + 'static {
    fn publish_boxed<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Result<(), PublishError>>;
}

impl<P: Publisher> AnyPublisher for P {
    fn publish_boxed<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(self.publish(message))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
pub(crate) mod tests {
    use std::collections::BTreeMap;
    use std::future::pending;
    use std::sync::atomic::{AtomicBool, Ordering};

    use tokio::sync::{Notify, mpsc};
    use tokio::time::sleep;
    use unanimo_harness::Log;

    use super::*;
    use crate::message::Message;
    use crate::publisher::Publisher;
    use crate::relay::queues::Refusal;
    use crate::relay::queues::tests::row;
    use crate::relay::store::Page;

    /// An empty outbox that counts the calls.
    #[derive(Default)]
    pub(crate) struct EmptyOutbox {
        calls: u32,
    }

    impl Store for EmptyOutbox {
        async fn read(&mut self, _: &[String], _: usize) -> Result<Page, BoxError> {
            self.calls += 1;
            let rows = Vec::new();
            Ok(Page {
                rows,
                has_more: false,
            })
        }

        async fn rewind(&mut self) -> Result<(), BoxError> {
            self.calls += 1;
            Ok(())
        }

        async fn delete(&mut self, _: &[i64]) -> Result<(), BoxError> {
            self.calls += 1;
            Ok(())
        }

        async fn stop(&mut self, _: &[Refusal]) -> Result<(), BoxError> {
            self.calls += 1;
            Ok(())
        }

        async fn count_stopped(&mut self) -> Result<u64, BoxError> {
            self.calls += 1;
            Ok(0)
        }
    }

    pub(crate) struct NullPublisher;

    impl Publisher for NullPublisher {
        async fn publish(&self, _: &Message) -> Result<(), PublishError> {
            Ok(())
        }
    }

    fn session(publisher: Arc<impl Publisher>, in_flight: usize) -> RelaySession {
        let answered_at = watch::Sender::new(Instant::now());
        RelaySession::new(publisher, in_flight, Arc::new(RelayMetrics::new()), answered_at)
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_relay_polls_less_than_20_times_a_second() {
        let (stop, mut stopped) = watch::channel(false);
        let mut store = EmptyOutbox::default();
        let session = session(Arc::new(NullPublisher), 1);
        let stop = async {
            tokio::time::sleep(Duration::from_secs(60)).await;
            stop.send_replace(true);
        };
        let (ended, ()) = tokio::join!(session.run(&mut store, &mut stopped), stop);
        ended.unwrap();
        let calls = store.calls;
        assert!((600..1200).contains(&calls), "{calls} in a minute");
    }

    /// An outbox that is read like MariaDB's: rows of skipped topics count towards a page, so skipping them
    /// takes time.
    struct SkippingOutbox {
        rows: BTreeMap<i64, OutboxRow>,
        after: i64,
    }

    impl Store for SkippingOutbox {
        async fn read(&mut self, except: &[String], limit: usize) -> Result<Page, BoxError> {
            sleep(Duration::from_millis(5)).await;
            let passed: Vec<&OutboxRow> = self
                .rows
                .range(self.after + 1..)
                .map(|(_, row)| row)
                .take(limit)
                .collect();
            let has_more = passed.len() == limit;
            self.after = passed.last().map_or(self.after, |row| row.position);
            let rows = passed
                .into_iter()
                .filter(|row| !except.contains(&row.message.topic));
            Ok(Page {
                rows: rows.cloned().collect(),
                has_more,
            })
        }

        async fn rewind(&mut self) -> Result<(), BoxError> {
            self.after = 0;
            Ok(())
        }

        async fn delete(&mut self, positions: &[i64]) -> Result<(), BoxError> {
            self.rows.retain(|position, _| !positions.contains(position));
            Ok(())
        }

        async fn stop(&mut self, _: &[Refusal]) -> Result<(), BoxError> {
            Ok(())
        }

        async fn count_stopped(&mut self) -> Result<u64, BoxError> {
            Ok(0)
        }
    }

    /// A broker whose queue `full` has room for every second message.
    #[derive(Default)]
    struct SlowPublisher {
        has_room: AtomicBool,
        other_topic_published: Notify,
    }

    impl Publisher for SlowPublisher {
        async fn publish(&self, message: &Message) -> Result<(), PublishError> {
            if message.topic != "full" {
                self.other_topic_published.notify_one();
            } else if !self.has_room.fetch_xor(true, Ordering::Relaxed) {
                let reason = "full".to_owned();
                return Err(PublishError::Unavailable { reason });
            }
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeatedly_full_queue_starves_no_other_topic() {
        let rows = (1..20_000).map(|position| row(&format!("full/a{position}")));
        let rows = rows.chain([row("b20000")]).map(|row| (row.position, row));
        let mut store = SkippingOutbox {
            rows: rows.collect(),
            after: 0,
        };
        let broker = Arc::new(SlowPublisher::default());
        let session = session(Arc::clone(&broker), 9);
        let (_stop, mut stopped) = watch::channel(false);
        tokio::select! {
            ended = session.run(&mut store, &mut stopped) => panic!("{ended:?}"),
            arrived = timeout(Duration::from_secs(60), broker.other_topic_published.notified()) => arrived.unwrap(),
        }
    }

    /// An outbox with logical replication, which reports new messages.
    struct OutboxWithLog {
        new: mpsc::UnboundedReceiver<OutboxRow>,
        reported: Vec<OutboxRow>,
        reads: u32,
    }

    impl Store for OutboxWithLog {
        async fn read(&mut self, _: &[String], _: usize) -> Result<Page, BoxError> {
            self.reads += 1;
            let rows = std::mem::take(&mut self.reported);
            Ok(Page {
                rows,
                has_more: false,
            })
        }

        fn log_pause(&self) -> Option<Duration> {
            Some(Duration::from_secs(3600))
        }

        async fn committed(&mut self) {
            match self.new.recv().await {
                Some(row) => self.reported.push(row),
                None => pending().await,
            }
        }

        async fn rewind(&mut self) -> Result<(), BoxError> {
            Ok(())
        }

        async fn delete(&mut self, _: &[i64]) -> Result<(), BoxError> {
            Ok(())
        }

        async fn stop(&mut self, _: &[Refusal]) -> Result<(), BoxError> {
            Ok(())
        }

        async fn count_stopped(&mut self) -> Result<u64, BoxError> {
            Ok(0)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_relay_with_logical_replication_does_not_poll() {
        let (sender, new) = mpsc::unbounded_channel();
        let mut store = OutboxWithLog {
            new,
            reported: Vec::new(),
            reads: 0,
        };
        let broker = Arc::new(SlowPublisher::default());
        let session = session(Arc::clone(&broker), 9);
        let (stop, mut stopped) = watch::channel(false);
        let sending = async {
            let begun = Instant::now();
            for position in 1..=100 {
                sender.send(row(&format!("a{position}"))).unwrap();
                broker.other_topic_published.notified().await;
            }
            let taken = begun.elapsed();
            assert!(taken < Duration::from_secs(1), "{taken:?}");
            sleep(Duration::from_secs(3600)).await;
            stop.send_replace(true);
        };
        let (ended, ()) = tokio::join!(session.run(&mut store, &mut stopped), sending);
        ended.unwrap();
        assert!(store.reads < 1000, "{} reads", store.reads);
    }

    /// A broker that does not reply.
    struct SilentPublisher;

    impl Publisher for SilentPublisher {
        async fn publish(&self, _: &Message) -> Result<(), PublishError> {
            pending().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_relay_that_waits_for_its_broker_polls_less_than_20_times_a_second() {
        let (sender, new) = mpsc::unbounded_channel();
        sender.send(row("a1")).unwrap();
        let mut store = OutboxWithLog {
            new,
            reported: Vec::new(),
            reads: 0,
        };
        let session = session(Arc::new(SilentPublisher), 9);
        let (stop, mut stopped) = watch::channel(false);
        let stop = async {
            sleep(Duration::from_secs(30)).await;
            stop.send_replace(true);
        };
        let (ended, ()) = tokio::join!(session.run(&mut store, &mut stopped), stop);
        ended.unwrap();
        let reads = store.reads;
        assert!((300..600).contains(&reads), "{reads} in 30 seconds");
    }

    /// A broker that is down from its start for ten seconds, and again from second 40 to second 200.
    struct FlappingPublisher {
        begun: Instant,
    }

    impl Publisher for FlappingPublisher {
        async fn publish(&self, _: &Message) -> Result<(), PublishError> {
            match self.begun.elapsed().as_secs() {
                0..10 | 40..200 => Err(PublishError::Unavailable {
                    reason: "the flapping broker is down".to_owned(),
                }),
                _ => Ok(()),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_second_outage_within_a_minute_is_logged_for_each_topic() {
        Log::of_process();
        let (sender, new) = mpsc::unbounded_channel();
        let mut store = OutboxWithLog {
            new,
            reported: Vec::new(),
            reads: 0,
        };
        let broker = Arc::new(FlappingPublisher {
            begun: Instant::now(),
        });
        let session = session(broker, 9);
        let (stop, mut stopped) = watch::channel(false);
        let logged =
            |event: &str| ["topic=left", "topic=right"].map(|topic| Log::of_process().count(&[event, topic]));
        let sending = async {
            for (texts, outages) in [(["left/a1", "right/b2"], 1), (["left/a3", "right/b4"], 2)] {
                for text in texts {
                    sender.send(row(text)).unwrap();
                }
                sleep(Duration::from_secs(40)).await;
                assert_eq!(logged("publish failed"), [outages; 2]);
            }
            sleep(Duration::from_secs(200)).await;
            assert_eq!(logged("publishing resumed"), [2; 2]);
            stop.send_replace(true);
        };
        let (ended, ()) = tokio::join!(session.run(&mut store, &mut stopped), sending);
        ended.unwrap();
    }
}
