//! The outbox: a service writes messages in its SQL transaction, and a relay sends them after the commit.
//!
//! A message is a row of `unanimo_outbox`, so it commits or rolls back with the service's other changes. The
//! database gives each row a *position*, by which the relay orders the messages of a key. But a position is
//! drawn at the insert, and transactions may commit in another order. So a sender first locks its key until
//! its transaction ends, and the next sender of that key draws a higher position only after that commit.
//!
//! `event` checks a message against the limits, and `insert` has the statements of each database.

mod event;
mod insert;

use thiserror::Error;
use unanimo_sql::redact::redacted_chain;
use unanimo_sql::schema::OUTBOX;
use unanimo_sql::{BoxError, Dialect, Sql};
use unanimo_trace::Span;

use crate::copied_tables::OUTBOX_POSITIONS;

pub(crate) use event::header_problem;
use event::refuse;
pub use event::{Event, EventWithHeaders, MAX_CHARACTERS, MAX_PAYLOAD};

/// Sends messages to one topic, in the SQL transactions of the service.
///
/// A message becomes visible to the relay with the commit of its transaction. A branch of a distributed
/// transaction commits after the decision. In a `Reservation`, send from `confirm`, because `reserve` commits
/// before the decision, which may be an abort.
///
/// # Order
///
/// **Messages of one key reach the broker in the order in which their transactions have committed**, and
/// messages of one transaction in the order in which it has sent them. Messages of different keys, or topics,
/// have no order.
///
/// The order needs a lock: the first message with a key locks this key until the end of the transaction, as
/// an update locks a row. So send messages after the other statements of a transaction. To avoid deadlocks,
/// all transactions that send messages with several keys should use these keys in the same order. A branch in
/// doubt keeps the lock of each key for which it has sent a message. Transactions without a common key do not
/// wait for each other, and a transaction may send any number of keys.
///
/// Like an update, a send may fail with a deadlock, or above read committed with a serialization failure, if
/// another transaction has recently sent a message with the key. Retry the transaction.
#[derive(Clone, Debug)]
pub struct Outbox {
    topic: String,
    trace_parent: Option<String>,
}

/// The message is not in the outbox.
#[derive(Debug, Error)]
pub enum SendError {
    /// A text is empty, too long, or has a control character, which headers do not allow; or a header's name
    /// is not allowed. Nothing was written, and the transaction can continue.
    #[error("the message's {name} {problem}")]
    Malformed {
        /// The invalid part: `topic`, `key`, `kind`, `trace parent`, `content type`, one `header`, or all
        /// `headers`.
        name: &'static str,
        /// A description of the problem, including the limit.
        problem: String,
    },
    /// The payload is larger than [`MAX_PAYLOAD`]. Nothing was written, and the transaction can continue.
    #[error(
        "the payload has {bytes} bytes, and the limit is {MAX_PAYLOAD}: store the content elsewhere, and send a reference to it"
    )]
    TooLarge {
        /// The size of the rejected payload.
        bytes: usize,
    },
    /// MariaDB's table `unanimo_outbox_turns` lacks rows. Nothing was written.
    #[error("the table unanimo_outbox_turns lacks rows: run the statements of Outbox::migration")]
    NoSlots,
    /// A statement failed. The transaction has to be rolled back.
    #[error("cannot write to the outbox: {}", redacted_chain(&**.0))]
    Database(#[from] BoxError),
}

impl Outbox {
    /// An outbox for this topic.
    pub fn new(topic: impl Into<String>) -> Self {
        Self {
            topic: topic.into(),
            trace_parent: None,
        }
    }

    /// An outbox for the same topic, whose messages continue the trace of this W3C `traceparent` header. By
    /// default they continue the sender's current trace, such as that of a distributed transaction's branch.
    #[must_use]
    pub fn traced(&self, trace_parent: impl Into<String>) -> Self {
        Self {
            topic: self.topic.clone(),
            trace_parent: Some(trace_parent.into()),
        }
    }

    /// Writes a message within an SQL transaction, with one statement, or three on MariaDB. Takes an [`Event`]
    /// or an [`EventWithHeaders`].
    ///
    /// # Errors
    ///
    /// See [`SendError`].
    pub async fn send<'a, S: Sql>(
        &self,
        sql: &mut S,
        event: impl Into<EventWithHeaders<'a>>,
    ) -> Result<(), SendError> {
        let event = event.into();
        refuse("topic", header_problem(&self.topic))?;
        refuse(
            "trace parent",
            self.trace_parent.as_deref().and_then(header_problem),
        )?;
        event.check()?;
        let trace_parent = self.trace_parent.clone();
        let trace_parent = trace_parent.or_else(|| Some(Span::current().context()?.parent()));
        insert::insert(sql, &self.topic, trace_parent.as_deref(), &event).await
    }

    /// The statements that create the tables of all outboxes of a database, for the service's migrations.
    pub fn migration(dialect: Dialect) -> impl Iterator<Item = &'static str> {
        OUTBOX.statements(dialect)
    }

    /// Creates or migrates the tables. Several processes may call this concurrently. The relay creates the
    /// tables, too, when it starts. While a transaction uses an outbox that lacks the columns for headers,
    /// they are left for the relay to add. After a logical copy, this also advances the outbox's sequence
    /// past the copied messages.
    ///
    /// # Errors
    ///
    /// The database cannot create a table, or the role may not advance the sequence.
    pub async fn create_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
        OUTBOX.create(sql).await?;
        OUTBOX_POSITIONS.catch_up(sql).await
    }
}
