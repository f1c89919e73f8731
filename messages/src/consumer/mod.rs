//! The loop of a consumer: receive, handle, commit, acknowledge.
//!
//! The broker may forget a message once it is acknowledged. So the consumer acknowledges a message only when
//! the service's database has either its effects or the message itself, as a dead letter. A crash at any
//! earlier point causes a redelivery, which the inbox recognises.
//!
//! A message takes this way:
//!
//! 1. `reception` receives it, and `in_flight` queues it behind the earlier messages of its key.
//! 2. `work` runs the handler, and retries it a few times in memory. For [`Consumer::run_in_transaction`],
//!    `transaction` wraps the handler in an SQL transaction with the message's mark.
//! 3. If the handler keeps failing, `work` stores the message as a dead letter, so that other keys continue.
//!    `background` retries it from there, and deletes expired marks.
//! 4. `reception` acknowledges it, in one call with the other messages that have ended meanwhile.
//!
//! Beside all that, `database_watch` stops the consumer if its database has lost acknowledged effects.

mod background;
mod database_watch;
mod in_flight;
mod key_queues;
mod metrics;
mod options;
mod reception;
mod transaction;
mod work;

use std::panic::resume_unwind;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::select;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use unanimo_sql::loan::Lender;
use unanimo_sql::schema::CONSUMER;
use unanimo_sql::{BoxError, Database, Dialect, Sql};

use crate::inbox::Inbox;
use crate::message::Message;
use crate::subscriber::{Subscriber, Unreadable};
use background::{run_cleanup_loop, run_retry_loop};
use reception::ReceiveLoop;
use transaction::{MARGIN, Transactions};
use work::{Mapping, Work};

pub use options::ConsumerOptions;
pub use transaction::MessageHandler;
#[cfg(feature = "sagas")]
pub(crate) use work::{PermanentError, guard};

/// Handles the messages of a subscription: those of one key in order, and those of different keys
/// concurrently.
///
/// ```no_run
/// # use unanimo_messages::{BoxError, Consumer, Inbox, Message, PostgresConnection, PostgresConnector, Subscriber};
/// # async fn example(subscriber: impl Subscriber, database: PostgresConnector) {
/// let bill = async |sql: &mut PostgresConnection, message: Message| -> Result<(), BoxError> {
///     sql.execute("insert into bills values ($1)", &[&message.key]).await?;
///     Ok(())
/// };
/// Consumer::new(Inbox::new("billing"), subscriber, database).run_in_transaction(bill, std::future::pending()).await;
/// # }
/// ```
///
/// - **A message is acknowledged** to the broker when its effects are committed.
/// - **A message that fails** is retried in memory, and then as a [dead letter](crate::DeadLetters) in the
///   service's database. Later messages of its key wait behind it there, in order, and other keys continue.
/// - **Acknowledgements are batched**: handlers continue during a call to the broker, and the next call
///   acknowledges all messages handled since.
/// - **Several processes** may run the same consumer, if the broker keeps the order of a key among them.
/// - **A handler may be dropped** at any `await`, at a timeout or when the consumer stops. The message is
///   then handled again, and the inbox detects whether its effects were committed.
pub struct Consumer<S: Subscriber, D: Database> {
    inbox: Inbox,
    subscriber: S,
    database: D,
    options: ConsumerOptions,
    mapping: Option<Mapping>,
}

impl<S: Subscriber, D: Database> Consumer<S, D> {
    /// A consumer that keeps its dead letters in `database`, which is also the database of the handler's
    /// inbox.
    pub fn new(inbox: Inbox, subscriber: S, database: D) -> Self {
        Self {
            inbox,
            subscriber,
            database,
            options: ConsumerOptions::default(),
            mapping: None,
        }
    }

    /// Changes the options. A `parallel` or `in_flight` of zero counts as one.
    #[must_use]
    pub fn options(self, mut options: ConsumerOptions) -> Self {
        options.parallel = options.parallel.clamp(1, Semaphore::MAX_PERMITS);
        options.in_flight = options.in_flight.max(1);
        Self { options, ..self }
    }

    /// Reads the messages of producers with conventions of their own. `mapping` gets each delivery that is no
    /// CloudEvent and has no id, and each such dead letter that an operator retries. It gives all copies of a
    /// message the same source and id. If it returns `None`, the message waits for an operator.
    #[must_use]
    pub fn map_unreadable(
        mut self,
        mapping: impl Fn(&Unreadable) -> Option<Message> + Send + Sync + 'static,
    ) -> Self {
        self.mapping = Some(Arc::new(mapping));
        self
    }

    /// Handles each message once, in an SQL transaction that the consumer begins and commits, with the
    /// message's mark. The handler is not called for a duplicate. After an error nothing of it is committed.
    /// Stops like [`run`](Self::run).
    pub async fn run_in_transaction<H>(self, handler: H, stop: impl Future<Output = ()>)
    where
        H: for<'a> MessageHandler<'a, D::Connection> + Clone + Sync + 'static,
    {
        let (database, handler_timeout) = (Arc::new(self.database), self.options.handler_timeout);
        let options = ConsumerOptions {
            handler_timeout: handler_timeout.saturating_add(MARGIN),
            ..self.options
        };
        let transactions = Arc::new(Transactions {
            lender: Lender::new(Arc::clone(&database), options.parallel, options.handler_timeout),
            inbox: self.inbox.clone(),
            handler_timeout,
        });
        let handler = move |message| async move { transactions.handle(handler, message).await };
        let consumer = Consumer {
            inbox: self.inbox,
            subscriber: self.subscriber,
            database,
            options,
            mapping: self.mapping,
        };
        consumer.run(handler, stop).await;
    }

    /// Runs a handler that stores its effects itself, such as one that submits a distributed transaction. It
    /// calls [`Inbox::once`] in the transaction of its effects, and commits as its last step: the message is
    /// acknowledged when it returns `Ok`.
    ///
    /// Handles messages until `stop` completes. Then the consumer starts no more handlers, waits up to
    /// `stop_timeout` for the running ones, cancels the rest, and closes the subscriber.
    ///
    /// Each message gets a clone of the handler. Dropping the future stops the consumer immediately, and
    /// loses no message.
    pub async fn run<H, R>(self, handler: H, stop: impl Future<Output = ()>)
    where
        H: FnOnce(Message) -> R + Clone + Send + Sync + 'static,
        R: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let stop_timeout = self.options.stop_timeout;
        let handler =
            Arc::new(move |message| -> BoxFuture<'static, _> { Box::pin(handler.clone()(message)) });
        let work = Work::new(self.inbox, self.database, self.options, handler, self.mapping);
        let work = Arc::new(work);
        let mut background = JoinSet::new();
        background.spawn(run_retry_loop(Arc::clone(&work)));
        background.spawn(run_cleanup_loop(Arc::clone(&work)));
        let mut reception = ReceiveLoop::new(self.subscriber, Arc::clone(&work));
        let mut receiving = Box::pin(async {
            reception.run().await;
            reception.drain().await;
        });
        select! {
            () = stop => work.stop.cancel(),
            // The receive loop ends only when the consumer stops.
            () = &mut receiving => return,
            // These tasks end only with the consumer, with the runtime, or by a panic.
            Some(Err(error)) = background.join_next() => match error.try_into_panic() {
                Ok(panic) => resume_unwind(panic),
                Err(_) => return,
            },
        }
        // The timeout includes the wait for an acknowledgement that the broker does not answer.
        let stopped_at = Instant::now();
        let drained = timeout(stop_timeout, async {
            receiving.await;
            while background.join_next().await.is_some() {}
        });
        if drained.await.is_err() {
            let consumer = work.inbox.consumer();
            tracing::warn!(%consumer, "handlers cancelled after {stop_timeout:?}; their messages will be redelivered");
        }
        drop(background);
        // If the close times out, the broker treats the stop as a crash, which loses no message.
        let remaining = stop_timeout.saturating_sub(stopped_at.elapsed());
        let _ = timeout(remaining, reception.into_subscriber().close()).await;
    }
}

/// The tables of inboxes and dead letters, as SQL for a migration. Consumers look for them in the
/// connection's `search_path`, or in its database.
pub fn consumer_tables(dialect: Dialect) -> String {
    CONSUMER.script(dialect)
}

/// Creates or migrates the tables of inboxes and dead letters. Several processes may call this concurrently.
///
/// # Errors
///
/// The role may not create tables: run [`consumer_tables`] as another role.
pub async fn create_consumer_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    CONSUMER.create(sql).await
}
