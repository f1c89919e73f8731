//! Sagas: sequences of transactions, and of calls to external services, that are compensated if a later one
//! fails.
//!
//! A distributed transaction locks its rows until every service has voted. That does not suit a step that
//! takes days, or that runs in a service which cannot prepare. A [`Saga`] commits each [`Step`] on its own
//! instead, and if one fails, it runs the compensations of the earlier ones in reverse order. The price is
//! isolation: other transactions see changes that are compensated later. So use a distributed transaction if
//! a partial result must not be visible, or cannot be undone.
//!
//! The progress of a saga is a row in the service's database, and the saga moves on by sending itself
//! commands through the service's outbox. A step's changes, the new row and the next command commit in one
//! SQL transaction, so the saga continues after any crash, in any process of the service. A call to an
//! external service cannot be part of that transaction. It may be repeated, always with the same [idempotency
//! key](CallKeys).
//!
//! A step that keeps returning errors is retried like any message, and then waits for an operator, who uses
//! [`Sagas`]. The repository's `docs/guides/sagas.md` has a whole example.

mod command;
mod operators;
mod plan;
mod record;
mod state;
mod step;
mod tables;
mod timer;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::select;
use unanimo_sql::loan::Lender;
use unanimo_sql::schema::{CONSUMER, SAGAS, Schema};
use unanimo_sql::{BoxError, Connection, Database, Sql};
use uuid::Uuid;

use crate::consumer::{Consumer, ConsumerOptions};
use crate::inbox::Inbox;
use crate::message::Message;
use crate::outbox::header_problem;
use crate::subscriber::Subscriber;
use command::Command;
pub use command::is_command;
pub use operators::{Instance, SagaError, Sagas};
use plan::Plan;
pub use record::Status;
use record::now;
use state::encode;
pub use step::{CallKeys, Progress, Step, StepFunction};
pub use tables::{create_saga_tables, saga_tables};
use timer::SagaTimer;
use worker::Worker;

/// Maximum bytes of the name of a saga, and of an id.
const MAX_BYTES: usize = 128;
/// Time to store a step's result, in addition to the step's own timeout.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
/// Default retention of ended sagas.
const RETENTION: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Handles a service's message to a saga.
type MessageHandler<S> = Box<dyn Fn(&mut S, &Message) -> Result<(), BoxError> + Send + Sync>;

/// A kind of saga: its steps, which change a state `S` and run on connections `C`.
///
/// The state is stored as JSON between the steps. If an earlier version of the service has begun a saga, the
/// current version continues it with its own steps, which it finds by name. So a new version must keep the
/// names and the order of the steps, and the fields of the state. It may add steps, compensations, and fields
/// with a default. A process that lacks one of these leaves the saga to a process that has it.
pub struct Saga<C, S> {
    name: String,
    plan: Plan<C, S>,
    receive: Option<MessageHandler<S>>,
    retention: Duration,
}

impl<C, S> Saga<C, S>
where
    C: 'static,
    S: Serialize + DeserializeOwned + Send + 'static,
{
    /// A saga without steps. Its name is also that of its topic and of its consumer.
    ///
    /// # Panics
    ///
    /// The name is empty, or has more than 128 bytes, a control character, a slash or a colon.
    pub fn new(name: &str) -> Self {
        check_name(name);
        Self {
            name: name.to_owned(),
            plan: Plan(Vec::new()),
            receive: None,
            retention: RETENTION,
        }
    }

    /// Appends a step.
    ///
    /// # Panics
    ///
    /// Another step has the same name, or the name is invalid, as in [`new`](Self::new).
    #[must_use]
    pub fn step(mut self, step: Step<C, S>) -> Self {
        check_name(&step.name);
        let is_new = self.plan.find(&step.name).is_none();
        assert!(
            is_new,
            "two steps of the saga {} have the name {}",
            self.name, step.name
        );
        self.plan.0.push(step);
        self
    }

    /// Sets the handler that applies an incoming message to its saga's state. A message to a saga is sent to
    /// the saga's topic, with the saga's id as its key. It may arrive at any time, even before a step waits
    /// for it, and after the end of the saga. After each message a waiting step is called again.
    ///
    /// If the function returns an error, the message becomes a [dead letter](crate::DeadLetters). Return an
    /// error if the message is too late for any step, such as a payment after the cancellation.
    #[must_use]
    pub fn on_message(
        self,
        receive: impl Fn(&mut S, &Message) -> Result<(), BoxError> + Send + Sync + 'static,
    ) -> Self {
        Self {
            receive: Some(Box::new(receive)),
            ..self
        }
    }

    /// Keeps a saga for this long after its end, instead of 30 days. Until then no other saga can begin with
    /// its id.
    #[must_use]
    pub fn retention(self, retention: Duration) -> Self {
        Self { retention, ..self }
    }

    /// Begins a saga in the SQL transaction of the change that causes it. That transaction may be a branch of
    /// a distributed transaction, or the `confirm` of a `Reservation`, but not its `reserve`. Returns false,
    /// and does nothing, if there is a saga with this id. On MariaDB such a duplicate waits for a running SQL
    /// step of that saga, and delays its next step until the transaction ends.
    ///
    /// # Errors
    ///
    /// The saga has no steps, the id is empty, has a control character or more than 128 bytes, or the state
    /// has more than 8 MiB or cannot be read back from JSON: nothing was written. Or a statement has failed,
    /// and the transaction has to be rolled back.
    pub async fn begin(&self, sql: &mut impl Sql, id: &str, state: &S) -> Result<bool, BoxError> {
        if self.plan.0.is_empty() {
            return Err(format!("the saga {} has no steps: add them with Saga::step", self.name).into());
        }
        if let Some(problem) = header_problem(id) {
            return Err(format!("the id of the saga {problem}").into());
        }
        if id.len() > MAX_BYTES {
            return Err(format!(
                "the id of the saga has {} bytes, and the limit is {MAX_BYTES}",
                id.len()
            )
            .into());
        }
        let now = now();
        let nonce = Uuid::now_v7().simple().to_string();
        let record = self.plan.begin(id, nonce, encode(state)?, now);
        let due = self.plan.due(&record, false, now);
        let is_new = tables::insert(sql, &self.name, &record, due).await?;
        if is_new {
            Command::Run.send(sql, &self.name, id, record.revision).await?;
        }
        Ok(is_new)
    }

    /// Runs the steps of all sagas of this kind until `stop` completes. The subscription is to the saga's
    /// topic. Any number of processes may run sagas of the same kind, as with a [`Consumer`]. The relay of
    /// the service's outbox has to run, too.
    ///
    /// Dropping the future stops the sagas immediately, and loses nothing: any process can continue them.
    pub async fn run<B, D>(
        self: Arc<Self>,
        subscriber: B,
        database: D,
        options: ConsumerOptions,
        stop: impl Future<Output = ()>,
    ) where
        B: Subscriber,
        C: Connection,
        D: Database<Connection = C> + Clone,
    {
        static TABLES: [&Schema; 2] = [&CONSUMER, &SAGAS];
        let mut inbox = Inbox::new(&self.name);
        inbox.tables = &TABLES;
        let timer = SagaTimer::new(Arc::clone(&self), database.clone());
        let worker = Arc::new(Worker {
            saga: self,
            lender: Lender::new(
                database.clone(),
                options.parallel,
                options.handler_timeout.saturating_add(STORE_TIMEOUT),
            ),
            inbox: inbox.clone(),
            step_timeout: options.handler_timeout,
        });
        // The worker applies `handler_timeout` to the step, and needs additional time to store the result.
        let options = ConsumerOptions {
            handler_timeout: options.handler_timeout.saturating_add(STORE_TIMEOUT),
            ..options
        };
        let handler = move |message: Message| {
            let worker = Arc::clone(&worker);
            async move { worker.handle(&message).await }
        };
        let consumer = Consumer::new(inbox, subscriber, database).options(options);
        select! {
            () = consumer.run(handler, stop) => {}
            () = timer.run() => {}
        }
    }

    fn receive(&self, state: &mut S, message: &Message) -> Result<(), BoxError> {
        match &self.receive {
            Some(receive) => receive(state, message),
            None => Err(format!(
                "the saga {} has no message handler: see Saga::on_message",
                self.name
            )
            .into()),
        }
    }
}

fn check_name(name: &str) {
    let is_name = header_problem(name).is_none() && name.len() <= MAX_BYTES && !name.contains(['/', ':']);
    assert!(
        is_name,
        "invalid saga or step name {name:?}: use 1 to {MAX_BYTES} bytes without control characters, slashes and colons"
    );
}
