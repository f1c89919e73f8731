//! The relay: sends the messages of an outbox to a broker.
//!
//! The relay reads committed messages, publishes them, and deletes those that the broker has confirmed. If it
//! crashes before the deletion, the next relay sends them again with the same ids, and the consumers' inboxes
//! drop the duplicates. The relay keeps no position of its own: whatever is in the table has yet to be sent.
//!
//! Two relays would overtake each other's messages, so only the one with a lock in the database is active,
//! and the others stand by. The time for which a relay has the lock is a *session*. Any failure of the
//! database ends the session, and the next one starts from the first message in the table.
//!
//! - `session` is the loop that reads, publishes and deletes concurrently.
//! - `queues` decides, without IO, which message may be sent next.
//! - `store` is what the loop needs of a database. `postgres` and `mariadb` implement it. Their hard part is
//!   to miss no message, although positions become visible in any order.
//! - `log` lets PostgreSQL report commits, so that the relay hardly has to poll.
//! - `maintenance` cleans up in the background, and `refusals` is the operator's side.

#[cfg(feature = "postgres")]
mod log;
mod maintenance;
#[cfg(feature = "mariadb")]
mod mariadb;
mod metrics;
mod options;
#[cfg(feature = "postgres")]
mod postgres;
mod queues;
mod refusals;
mod session;
mod store;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use unanimo_sql::BoxError;
use unanimo_values::Backoff;
use unanimo_values::error_chain;

use crate::outbox::header_problem;
use crate::publisher::Publisher;
use crate::relay::metrics::RelayMetrics;
use crate::relay::session::{AnyPublisher, RelaySession};
use crate::relay::store::OutboxDatabase;

pub use options::{RelayError, RelayOptions};
pub use refusals::{Refusals, RefusedMessage};

/// Initial and maximum backoff before the relay reopens the outbox.
const INITIAL_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(10);

/// Sends the messages of a service's outbox to a broker, each after the commit of its transaction, and
/// deletes those that the broker has confirmed.
///
/// Any number of relays may run, in the service's processes or in separate ones. One is active. When it ends,
/// a standby takes over within seconds, and resends some messages, with the same ids.
///
/// - **The messages of a key keep [their order](crate::Outbox#order).** If the broker refuses a message
///   permanently, the relay records the reason, and the key waits for an operator.
/// - **A backlog costs no memory.** The relay holds at most 2048 messages in memory, with at most 32 MiB of
///   payloads plus one read.
/// - **The database and the broker may be unreachable.** The relay logs each outage once, and retries until
///   it ends.
/// - **An unavailable topic, such as a full queue, does not stop the others**, as long as fewer than 512 are
///   unavailable, and their first messages take less than 128 MiB together. Beyond that all topics wait until
///   one recovers.
///
/// Dropping this handle stops the relay.
#[derive(Debug)]
pub struct Relay {
    stop: watch::Sender<bool>,
    task: Option<JoinHandle<()>>,
}

impl Relay {
    /// Connects to the database, creates or migrates the outbox's tables, and begins to send. If the tables
    /// cannot be created or used, the relay starts nevertheless, logs the remedy, and retries. Another
    /// process's migration can delay the start by up to two minutes.
    ///
    /// # Errors
    ///
    /// See [`RelayError`]. Later failures of the database are retried.
    pub async fn start<P: Publisher>(options: RelayOptions, publisher: P) -> Result<Self, RelayError> {
        publisher
            .check()
            .map_err(|problem| RelayError::Broker { problem })?;
        Self::start_boxed(options, Arc::new(publisher)).await
    }

    /// [`start`](Self::start) without type parameters: the relay is compiled here, and not again in each
    /// program that runs one.
    fn start_boxed(
        options: RelayOptions,
        publisher: Arc<dyn AnyPublisher>,
    ) -> BoxFuture<'static, Result<Self, RelayError>> {
        Box::pin(async move {
            if let Some(problem) = header_problem(&options.source) {
                return Err(RelayError::Source { problem });
            }
            if options.follow_log && options.is_mariadb() {
                return Err(RelayError::NoLog);
            }
            match options.is_mariadb() {
                #[cfg(feature = "mariadb")]
                true => {
                    let database = mariadb::MariaDbDatabase::new(&options).await?;
                    database.prepare_tables().await.map_err(RelayError::Database)?;
                    Ok(Self::run(database, publisher, options.in_flight))
                }
                #[cfg(feature = "postgres")]
                false => {
                    let database = postgres::PostgresDatabase::new(&options).await?;
                    database.prepare_tables().await.map_err(RelayError::Database)?;
                    Ok(Self::run(database, publisher, options.in_flight))
                }
                #[cfg(not(all(feature = "mariadb", feature = "postgres")))]
                _ => Err(options.not_compiled()),
            }
        })
    }

    /// Shuts down gracefully: stops sending, waits a few seconds for messages in flight, and lets another
    /// relay take over.
    pub async fn stop(mut self) {
        self.stop.send_replace(true);
        if let Some(task) = self.task.take() {
            // The join cannot fail, because the task neither panics nor is cancelled.
            let _ = task.await;
        }
    }

    fn run(database: impl OutboxDatabase, publisher: Arc<dyn AnyPublisher>, in_flight: usize) -> Self {
        let (stop, stopped) = watch::channel(false);
        let relay = RelayTask {
            database: Arc::new(database),
            publisher,
            in_flight: in_flight.max(1),
            metrics: Arc::new(RelayMetrics::new()),
            answered_at: watch::Sender::new(Instant::now()),
        };
        let task = tokio::spawn(run_sessions(relay, stopped));
        Self {
            stop,
            task: Some(task),
        }
    }
}

/// The start prepares the tables, so that the service can send as soon as it returns. Each session does so,
/// too, and reports a failure that persists.
fn leave_to_session(prepared: Result<(), BoxError>) {
    if let Err(error) = prepared {
        tracing::debug!(
            error = error_chain(&*error),
            "outbox tables not ready at the relay's start"
        );
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.stop.send_replace(true);
    }
}

struct RelayTask<D> {
    database: Arc<D>,
    publisher: Arc<dyn AnyPublisher>,
    in_flight: usize,
    metrics: Arc<RelayMetrics>,
    /// When the database last answered.
    answered_at: watch::Sender<Instant>,
}

/// Runs relay sessions, and retries with backoff after each failure.
async fn run_sessions<D: OutboxDatabase>(relay: RelayTask<D>, mut stop: watch::Receiver<bool>) {
    let (mut backoff, mut reported) = (Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF), String::new());
    loop {
        let begun = Instant::now();
        // Runs as a separate task, so that a panic is handled like an error.
        let ended = tokio::spawn(relay.begin(stop.clone())).await;
        relay.metrics.set_active(false);
        let error: BoxError = match ended {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error,
            Err(panicked) => panicked.into(),
        };
        relay.metrics.count_failed_session();
        // Uses the time of the database's last reply, not the session's duration: the session may have hung
        // on a single call.
        if *relay.answered_at.borrow() > begun + MAX_BACKOFF {
            backoff.reset();
            reported.clear();
        }
        // One line, although a remedy may have several SQL statements.
        let error = error_chain(&*error).replace('\n', " ");
        if reported != error {
            tracing::warn!(%error, "relay session failed; messages wait in the outbox, retrying with backoff");
            reported = error;
        }
        if let Ok(_stopped) = timeout(backoff.next_delay(), stop.wait_for(|stop| *stop)).await {
            return;
        }
    }
}

impl<D: OutboxDatabase> RelayTask<D> {
    /// Runs one session, until the relay is stopped, or fails.
    fn begin(&self, mut stop: watch::Receiver<bool>) -> impl Future<Output = Result<(), BoxError>> + use<D> {
        let (database, metrics) = (Arc::clone(&self.database), Arc::clone(&self.metrics));
        let answered_at = self.answered_at.clone();
        let session = RelaySession::new(
            Arc::clone(&self.publisher),
            self.in_flight,
            Arc::clone(&metrics),
            answered_at.clone(),
        );
        async move {
            let opened = tokio::select! {
                opened = database.open(&answered_at) => Some(opened?),
                _ = stop.wait_for(|stop| *stop) => None,
            };
            let Some(mut store) = opened else {
                return Ok(());
            };
            metrics.set_active(true);
            session.run(&mut store, &mut stop).await
        }
    }
}

#[cfg(test)]
mod tests {
    use metrics_util::debugging::{DebugValue, DebuggingRecorder};
    use tokio::time::sleep;
    use unanimo_harness::Log;

    use super::*;
    use crate::relay::session::tests::{EmptyOutbox, NullPublisher};

    /// A database that is frozen, except in the eleventh minute, when another relay is active.
    struct FreezingDatabase {
        begun: Instant,
    }

    impl OutboxDatabase for FreezingDatabase {
        type Store = EmptyOutbox;

        async fn open(&self, answered_at: &watch::Sender<Instant>) -> Result<EmptyOutbox, BoxError> {
            while (600..660).contains(&self.begun.elapsed().as_secs()) {
                answered_at.send_replace(Instant::now());
                sleep(Duration::from_secs(1)).await;
            }
            sleep(2 * MAX_BACKOFF).await;
            Err("the freezing database did not answer".into())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_of_the_database_is_logged_once_even_if_each_attempt_is_slow() {
        Log::of_process();
        let recorder = DebuggingRecorder::new();
        let _here = ::metrics::set_default_local_recorder(&recorder);
        let begun = Instant::now();
        let relay = Relay::run(FreezingDatabase { begun }, Arc::new(NullPublisher), 1);
        for outages in [1, 2] {
            sleep(Duration::from_secs(600)).await;
            let lines = Log::of_process().count(&["relay session failed", "the freezing database"]);
            assert_eq!(lines, outages);
            // The relay logs the outage once, but the counter keeps rising.
            let mut values = recorder.snapshotter().snapshot().into_vec().into_iter();
            let failed = values.find(|(key, ..)| key.key().name() == "unanimo_relay_failed_sessions_total");
            assert!(
                matches!(failed, Some((.., DebugValue::Counter(10..)))),
                "{failed:?}"
            );
        }
        relay.stop().await;
    }
}
