//! Handles a message: retries it, then moves it to the dead letters.

use std::error::Error as StdError;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use thiserror::Error;
use tokio::select;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use unanimo_sql::redact::redacted_chain;
use unanimo_sql::{BoxError, Database, EarlyEnd};
use unanimo_trace::{LogLimiter, Span, SpanKind, TraceContext};
use unanimo_values::{causes, panic_text};

use super::database_watch::{DatabaseWatch, WatchedDatabase};
use super::metrics::ConsumerMetrics;
use super::options::ConsumerOptions;
use crate::dead_letters::{MessageResult, Queue, Reason, is_saga_command};
use crate::inbox::{Inbox, collect_findings, late_error};
use crate::message::Message;
use crate::outage::{Causes, Outage};
use crate::subscriber::Unreadable;

/// Maximum attempts in memory. Their total backoff outlasts an election or the restart of a service. After
/// `handler_timeout` there are no further attempts in memory, because later messages of the key would use up
/// `in_flight`.
const IN_MEMORY_ATTEMPTS: u32 = 5;
/// After this many attempts, `room_needed` cuts a failing message's retries short: it gets one last attempt
/// in memory. Three attempts are enough to get past a database deadlock.
const QUICK_ATTEMPTS: u32 = 3;
/// Maximum backoff while the database is unavailable.
const MAX_OUTAGE_BACKOFF: Duration = Duration::from_secs(5);

pub(super) const PARTLY_COMMITTED: &str = "the message may be partly committed: the handler's transaction ended early, as in a stored procedure or \
                                at DDL, and its later statements are rolled back. Correct the handler, and retry the message; then check \
                                its effects, because the retry skips it if its mark is committed";

/// A service's handler.
pub(super) type Handler = Arc<dyn Fn(Message) -> BoxFuture<'static, Result<(), BoxError>> + Send + Sync>;

/// A service's mapping of unreadable messages.
pub(super) type Mapping = Arc<dyn Fn(&Unreadable) -> Option<Message> + Send + Sync>;

/// A handler error that a retry would make worse. The message waits for an operator immediately, even if the
/// inbox has marked it as handled.
#[derive(Debug, Error)]
#[error("{0}")]
pub(crate) struct PermanentError(pub(crate) String);

/// Shared by the tasks of a consumer.
pub(super) struct Work<D: Database> {
    pub(super) inbox: Inbox,
    pub(super) queue: Queue<WatchedDatabase<D>>,
    pub(super) watch: DatabaseWatch,
    pub(super) options: ConsumerOptions,
    /// Cancelled when the consumer stops. Running handlers continue.
    pub(super) stop: CancellationToken,
    pub(super) database: Outage,
    pub(super) metrics: ConsumerMetrics,
    /// Notified when a message has succeeded and the in-flight limit is reached. Failing messages then make
    /// one last attempt without backoff.
    pub(super) room_needed: Notify,
    mapping: Option<Mapping>,
    handler: Handler,
    running: Semaphore,
    /// Rate limits for dead letters that are retried, and for those that need an operator.
    warnings: LogLimiter,
    errors: LogLimiter,
}

/// The result for a message in memory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Its effects are committed.
    Handled,
    /// Stored in the database, as a dead letter or queued behind one.
    SetAside,
    /// The consumer stopped before the message was handled. The broker redelivers it.
    Stopped,
}

/// The result of an attempt.
pub(super) enum Attempt {
    /// The effects are committed.
    Done,
    Failed(AttemptError),
    /// The consumer has stopped before the handler started.
    Stopped,
}

/// The error of a failed attempt.
#[derive(Clone)]
pub(super) enum AttemptError {
    /// A retry may succeed.
    Transient(String),
    /// The handler has returned a [`PermanentError`], or the message is partly committed or unreadable.
    Permanent(String),
}

/// An error that prevents the consumer from settling a message.
enum SettleError {
    /// The database is unavailable.
    Unavailable(BoxError),
    /// The message cannot be stored with the dead letters, although the preceding query succeeded. The error
    /// persists if the database role lacks the INSERT privilege, or if the message is too large for the
    /// server.
    NotStored(BoxError),
}

impl From<BoxError> for SettleError {
    fn from(error: BoxError) -> Self {
        Self::Unavailable(error)
    }
}

impl<D: Database> Work<D> {
    pub(super) fn new(
        inbox: Inbox,
        database: D,
        options: ConsumerOptions,
        handler: Handler,
        mapping: Option<Mapping>,
    ) -> Self {
        let consumer = inbox.consumer();
        let (watch, database) = DatabaseWatch::new(&inbox, database, options.parallel);
        Self {
            queue: Queue::new(&inbox, database),
            watch,
            running: Semaphore::new(options.parallel),
            options,
            stop: CancellationToken::new(),
            database: Outage::new(
                consumer,
                "the consumer's database is unavailable, or has no usable tables for it (consumer_tables); messages wait",
            ),
            metrics: ConsumerMetrics::new(consumer),
            room_needed: Notify::new(),
            warnings: LogLimiter::default(),
            errors: LogLimiter::default(),
            mapping,
            handler,
            inbox,
        }
    }

    /// Offers an unreadable message to the service's mapping. It stays unreadable if the mapping panics, or
    /// gives it no id.
    pub(super) fn map_unreadable(&self, delivered: MessageResult) -> MessageResult {
        delivered.or_else(|unreadable| {
            let mapped = catch_unwind(AssertUnwindSafe(|| self.mapping.as_ref()?(&unreadable)));
            let mapped = mapped.ok().flatten().filter(|message| !message.id.is_empty());
            mapped.ok_or(unreadable)
        })
    }

    /// Handles a message, or moves it to the dead letters.
    pub(super) async fn settle(&self, delivered: &MessageResult) -> Outcome {
        // The errors already logged for this message.
        let mut logged = Causes::default();
        let (mut last_error, mut stall) = (None, None);
        for failures in 1.. {
            let settled = match self.try_to_settle(delivered, &mut logged, &mut last_error).await {
                Ok(outcome) => self.database.note(Ok(outcome)),
                Err(SettleError::Unavailable(error)) => self.database.note(Err(error)),
                // Separate from `self.database`: the next successful query would otherwise log the end of the
                // outage.
                Err(SettleError::NotStored(error)) => {
                    let error = redacted_chain(&*error);
                    if logged.add(&error) {
                        self.log_unstored(delivered, &error);
                    }
                    None
                }
            };
            if let Some(outcome) = settled {
                return outcome;
            }
            stall.get_or_insert_with(|| self.metrics.stall());
            let pause = self.options.backoff_after(failures).min(MAX_OUTAGE_BACKOFF);
            if !self.pause(pause).await {
                break;
            }
        }
        Outcome::Stopped
    }

    /// Fails if the database is unavailable, or does not store the message. `last_error` is that of the last
    /// failed attempt.
    async fn try_to_settle(
        &self,
        delivered: &MessageResult,
        logged: &mut Causes,
        last_error: &mut Option<AttemptError>,
    ) -> Result<Outcome, SettleError> {
        if let Some(outcome) = self.settle_blocked(delivered).await? {
            return Ok(outcome);
        }
        let (error, attempts) = match delivered {
            Ok(message) => {
                let begun = Instant::now();
                let (mut attempts, mut max_attempts) = (1, IN_MEMORY_ATTEMPTS.min(self.options.attempts));
                loop {
                    let earlier_error = match &*last_error {
                        // Storing the dead letter has failed. The handler must not run again: it could find
                        // the mark, and the consumer would then acknowledge the message.
                        Some(error @ AttemptError::Permanent(_)) => break (error.clone(), attempts),
                        Some(AttemptError::Transient(error)) => Some(error.as_str()),
                        None => None,
                    };
                    let attempt = match self.judge_late(message).await? {
                        Some(verdict) => verdict,
                        None => self.attempt(message, attempts, earlier_error).await?,
                    };
                    let error = match attempt {
                        Attempt::Done => return Ok(Outcome::Handled),
                        Attempt::Stopped => return Ok(Outcome::Stopped),
                        Attempt::Failed(error) => last_error.insert(error).clone(),
                    };
                    if let AttemptError::Permanent(_) = error {
                        break (error, attempts);
                    }
                    let is_last = attempts >= max_attempts || begun.elapsed() >= self.options.handler_timeout;
                    if !is_last {
                        select! {
                            () = self.stop.cancelled() => return Ok(Outcome::Stopped),
                            () = self.room_needed.notified(), if attempts >= QUICK_ATTEMPTS => max_attempts = attempts + 1,
                            () = sleep(self.options.backoff_after(attempts)) => {}
                        }
                    }
                    // Returns an error if the database is unavailable. That may also be why the attempt
                    // failed, so the caller starts again at the first attempt.
                    if let Some(outcome) = self.settle_blocked(delivered).await? {
                        return Ok(outcome);
                    }
                    if is_last {
                        break (error, attempts);
                    }
                    attempts += 1;
                }
            }
            Err(unreadable) => (AttemptError::Permanent(unreadable.to_string()), 0),
        };
        let reason = self.reason(&error, attempts);
        let error = reason.error;
        if logged.add(error) {
            match delivered {
                Ok(message) => self.log_failure(message, &reason),
                Err(unreadable) => {
                    let (consumer, id, topic) = (self.inbox.consumer(), &unreadable.id, &unreadable.topic);
                    if let Some(omitted) = self.errors.admit() {
                        tracing::error!(
                            %consumer, message = %id, %topic, %error, omitted,
                            "message dead-lettered; `unanimo messages` shows it"
                        );
                    }
                }
            }
        }
        let stored = self.queue.store_dead_letter(delivered, &reason).await;
        stored.map_err(SettleError::NotStored)?;
        self.metrics.set_aside();
        Ok(Outcome::SetAside)
    }

    /// Settles a message whose key is blocked, without an attempt. None if the key is free.
    async fn settle_blocked(&self, delivered: &MessageResult) -> Result<Option<Outcome>, SettleError> {
        let is_blocked = self.queue.is_blocked(delivered).await?;
        // After the query, which has connected again if the server has changed.
        self.watch.admit(&self.queue).await?;
        if !is_blocked {
            return Ok(None);
        }
        // A message that was handled before must not wait behind the dead letter: by the time its key is
        // free, its inbox mark may have expired, and its effects would be repeated.
        if let Ok(message) = delivered {
            // Limits the number of connections.
            let _running = self.running.acquire().await;
            if self.queue.has_handled(&self.inbox, message).await? {
                return Ok(Some(Outcome::Handled));
            }
        }
        let waits = self.queue.enqueue_if_blocked(delivered).await;
        let waits = waits.map_err(SettleError::NotStored)?;
        Ok(waits.then_some(Outcome::SetAside))
    }

    /// Decides without the handler about a message whose mark may have expired. None if the handler can run.
    pub(super) async fn judge_late(&self, message: &Message) -> Result<Option<Attempt>, BoxError> {
        // A saga recognises a repeated command by its revision.
        if !self.inbox.needs_operator(&message.id) || is_saga_command(message) {
            return Ok(None);
        }
        // Limits the number of connections.
        let _running = self.running.acquire().await;
        if self.queue.has_handled(&self.inbox, message).await? {
            return Ok(Some(Attempt::Done));
        }
        let error = late_error("Retry it if its effects are missing, and drop it otherwise");
        Ok(Some(Attempt::Failed(AttemptError::Permanent(error))))
    }

    /// Runs the handler as attempt `number`. Returns an error if the database is unfit, or if it is unknown
    /// whether the effects of the last attempt are committed. `earlier_error` is the unlogged error of the
    /// previous attempt, which is logged if this attempt finds a duplicate.
    pub(super) async fn attempt(
        &self,
        message: &Message,
        number: u32,
        earlier_error: Option<&str>,
    ) -> Result<Attempt, BoxError> {
        let _running = select! {
            biased;
            () = self.stop.cancelled() => return Ok(Attempt::Stopped),
            running = self.running.acquire() => running,
        };
        let start = self.watch.admit(&self.queue).await?;
        let (handled, findings) = collect_findings(Box::pin(self.handle(message.clone()))).await;
        let Err(error) = handled else {
            // A saga notices a lost step by the revision of its next command, and resumes at the stored step.
            if !is_saga_command(message) {
                self.watch.record(&start, findings.new_marks);
            }
            if findings.has_duplicate
                && let Some(error) = earlier_error
            {
                self.log_marked_failure(message, error);
            }
            self.metrics.handle(message.time);
            return Ok(Attempt::Done);
        };
        self.metrics.fail();
        if error.is::<PermanentError>() {
            return Ok(Attempt::Failed(AttemptError::Permanent(error.to_string())));
        }
        let (is_incomplete, error) = (has_lost_statements(&*error), redacted_chain(&*error));
        // A failed handler may still have committed, if the reply to its commit was lost. So the last attempt
        // checks the inbox mark, which may have expired by the time an operator retries the message.
        let is_marked = match is_incomplete || number >= self.options.attempts {
            true => self.queue.has_handled(&self.inbox, message).await,
            false => Ok(false),
        };
        match is_marked {
            Ok(false) => Ok(Attempt::Failed(AttemptError::Transient(error))),
            // The message also waits for an operator if the mark cannot be read, because a retry could
            // acknowledge the message.
            Ok(true) | Err(_) if is_incomplete => Ok(Attempt::Failed(AttemptError::Permanent(
                PARTLY_COMMITTED.to_owned(),
            ))),
            Ok(true) => {
                self.log_marked_failure(message, &error);
                Ok(Attempt::Done)
            }
            Err(error) => Err(error),
        }
    }

    async fn handle(&self, message: Message) -> Result<(), BoxError> {
        let span = self.begin_span(&message);
        // Called within the future, because the handler may panic before it returns a future.
        let handling = span.scope(async { (self.handler)(message).await });
        let handled = guard("the handler", self.options.handler_timeout, handling).await;
        // The error text may contain parts of the message, so it is logged, but not added to the span.
        handled.inspect_err(|_| span.fail("the handler failed"))
    }

    /// The span of one attempt, a child of the sender's span.
    fn begin_span(&self, message: &Message) -> Span {
        let sender = message.trace_parent.as_deref();
        let sender = sender.and_then(|parent| TraceContext::parse(parent, ""));
        let (consumer, id) = (self.inbox.consumer(), &message.id);
        Span::remote(sender).child(
            "message",
            SpanKind::Consumer,
            &[("consumer", &consumer), ("message", id)],
        )
    }

    /// Decides when a dead letter is retried.
    pub(super) fn reason<'a>(&self, error: &'a AttemptError, attempts: u32) -> Reason<'a> {
        let (error, backoff) = match error {
            AttemptError::Transient(error) if attempts < self.options.attempts => {
                (error, Some(self.options.backoff_after(attempts)))
            }
            AttemptError::Transient(error) | AttemptError::Permanent(error) => (error, None),
        };
        Reason {
            error,
            attempts,
            backoff,
        }
    }

    /// Logs why a message is a dead letter, and when it is retried.
    pub(super) fn log_failure(&self, message: &Message, reason: &Reason<'_>) {
        let log = match reason.backoff {
            Some(_) => &self.warnings,
            None => &self.errors,
        };
        let Some(omitted) = log.admit() else {
            return;
        };
        let (consumer, id, key) = (self.inbox.consumer(), &message.id, &message.key);
        let (error, attempts) = (reason.error, reason.attempts);
        match reason.backoff {
            Some(backoff) => tracing::warn!(
                %consumer, message = %id, %key, %error, attempts, omitted, pause = ?backoff,
                "message failed; its key is blocked until a retry succeeds"
            ),
            None => tracing::error!(
                %consumer, message = %id, %key, %error, attempts, omitted,
                "message needs an operator; its key is blocked until the message is retried or dropped with `unanimo messages`"
            ),
        }
    }

    fn log_marked_failure(&self, message: &Message, error: &str) {
        tracing::warn!(
            consumer = %self.inbox.consumer(), message = %message.id, key = %message.key, %error,
            "message is marked as handled although its handler failed: harmless after a lost commit reply or a concurrent delivery, but \
             effects are missing if the handler committed too early, as in a stored procedure"
        );
    }

    fn log_unstored(&self, delivered: &MessageResult, error: &str) {
        let (id, topic) = match delivered {
            Ok(message) => (&message.id, &message.topic),
            Err(unreadable) => (&unreadable.id, &unreadable.topic),
        };
        let consumer = self.inbox.consumer();
        tracing::warn!(
            %consumer, message = %id, %topic, %error,
            "cannot store a message in the dead-letter table; retrying, and its key is blocked: apply the remedy in the error, or \
             check the privileges on the tables (consumer_tables)"
        );
    }

    /// Sleeps. False if the consumer stops first.
    pub(super) async fn pause(&self, pause: Duration) -> bool {
        select! {
            () = self.stop.cancelled() => false,
            () = sleep(pause) => true,
        }
    }
}

fn has_lost_statements(error: &(dyn StdError + 'static)) -> bool {
    causes(error)
        .find_map(|cause| cause.downcast_ref::<EarlyEnd>())
        .is_some_and(|end| end.has_lost_statements)
}

/// Runs a service's code for at most `limit`. The error for a panic or a timeout contains `name`.
pub(crate) async fn guard<T>(
    name: &str,
    limit: Duration,
    work: impl Future<Output = Result<T, BoxError>>,
) -> Result<T, BoxError> {
    match timeout(limit, AssertUnwindSafe(work).catch_unwind()).await {
        Ok(Ok(done)) => done,
        Ok(Err(panic)) => Err(format!("{name} panicked: {}", panic_text(&*panic)).into()),
        Err(_) => Err(format!("{name} took longer than {limit:?}, and was cancelled").into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_attempts_in_memory_outlast_an_election() {
        let options = ConsumerOptions::default();
        let pauses = |attempts| {
            (1..attempts)
                .map(|number| options.backoff_after(number))
                .sum::<Duration>()
        };
        assert!(pauses(QUICK_ATTEMPTS) < Duration::from_secs(1));
        assert!((5..options.handler_timeout.as_secs()).contains(&pauses(IN_MEMORY_ATTEMPTS).as_secs()));
    }
}
