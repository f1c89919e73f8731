//! The outbox: a service writes messages in its SQL transaction, and a [relay](crate::Relay) sends them after the commit.

use thiserror::Error;
use unanimo_sql::redact::redacted_chain;
use unanimo_sql::schema::OUTBOX;
use unanimo_sql::{BoxError, Dialect, Sql, Value};
use unanimo_trace::Span;
use uuid::Uuid;

/// Maximum characters of a topic, a key, a kind and a trace parent.
pub const MAX_CHARACTERS: usize = 255;

/// Maximum bytes of a payload. Most brokers have lower default limits.
pub const MAX_PAYLOAD: usize = 8 << 20;

/// Locks the key, and then draws the position from its sequence: PostgreSQL evaluates the condition before the columns and their
/// defaults, such as the position. `PREPARE TRANSACTION` keeps the lock until the decision.
///
/// Also overrides `synchronous_commit = off`, with which the relay could send a message whose transaction a crash then undoes.
const POSTGRES: &str = "insert into unanimo_outbox (id, aggregatetype, aggregateid, type, payload, trace_parent, transaction) \
     select $1::text::uuid, $2::text, $3::text, $4::text, $5::bytea, $6::text, \
     nullif(current_setting('unanimo.transaction', true), '')::uuid \
     where pg_advisory_xact_lock(hashtextextended($3::text, hashtextextended($2::text, \
     'unanimo_outbox'::regclass::oid::bigint))) is not null \
     and set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true) is not null";

/// MariaDB's version of [`POSTGRES`]. The lock is one of 4,096 rows, chosen by the hash of topic and key, and taken before the position is
/// drawn.
const MARIADB: &str = "insert into unanimo_outbox (id, aggregatetype, aggregateid, type, payload, trace_parent, transaction) \
     select ?, ?, ?, ?, ?, ?, ? from unanimo_outbox_turns where slot = crc32(concat(?, ' ', ?)) & 4095 for update";

/// Locks the key's row in an XA branch by updating it: a prepared XA branch keeps the locks of changed rows, but may lose those of rows
/// that it has only read.
const MARIADB_BRANCH: &str =
    "update unanimo_outbox_turns set turns = turns + 1 where slot = crc32(concat(?, ' ', ?)) & 4095";

/// Sends messages to one topic, in the SQL transactions of the service.
///
/// A message becomes visible to the relay with the commit of its transaction. A branch of a distributed transaction commits after the
/// decision. In a `Reservation`, send from `confirm`, because `reserve` commits before the decision, which may be an abort.
///
/// # Order
///
/// **Messages of one key reach the broker in the order in which their transactions have committed**, and messages of one transaction in
/// the order in which it has sent them. Messages of different keys, or topics, have no order.
///
/// The order needs a lock: the first message with a key locks this key until the end of the transaction, as an update locks a row. So
/// send messages after the other statements of a transaction. To avoid deadlocks, all transactions that send messages with several keys
/// should use these keys in the same order. A branch in doubt keeps the lock of each key for which it has sent a message. On MariaDB there
/// are 4,096 locks, so some keys share one.
///
/// From MariaDB 11.6.2 on, a transaction with the isolation level repeatable read may fail with error 1020 if another transaction has
/// sent a message with the key since its first read. Retry it, or use read committed. The server's setting `innodb_snapshot_isolation`
/// controls this.
#[derive(Clone, Debug)]
pub struct Outbox {
    topic: String,
    trace_parent: Option<String>,
}

/// An event to send.
#[derive(Clone, Copy, Debug)]
pub struct Event<'a> {
    /// The subject of the event, such as an order's number.
    pub key: &'a str,
    /// The kind of event, such as `OrderPlaced`.
    pub kind: &'a str,
    /// The content, in any format.
    pub payload: &'a [u8],
}

/// The id of a message, and the trace that it continues.
struct Headers {
    id: String,
    trace_parent: Option<String>,
}

/// The message is not in the outbox.
#[derive(Debug, Error)]
pub enum SendError {
    /// A text is empty, too long, or has a control character, which headers do not allow. Nothing was written, and the transaction can
    /// continue.
    #[error("the message's {name} {problem}")]
    Malformed {
        /// The invalid part: `topic`, `key`, `kind` or `trace parent`.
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

    /// An outbox for the same topic, whose messages continue the trace of this W3C `traceparent` header. By default they continue the
    /// sender's current trace, such as that of a distributed transaction's branch.
    #[must_use]
    pub fn traced(&self, trace_parent: impl Into<String>) -> Self {
        Self {
            topic: self.topic.clone(),
            trace_parent: Some(trace_parent.into()),
        }
    }

    /// Writes a message within an SQL transaction, with one statement, or two in a branch on MariaDB.
    ///
    /// # Errors
    ///
    /// See [`SendError`].
    pub async fn send<S: Sql>(&self, sql: &mut S, event: Event<'_>) -> Result<(), SendError> {
        let headers = self.headers(event)?;
        let values @ [id, topic, key, kind, payload, trace_parent] = self.values(&headers, event);
        if sql.dialect() == Dialect::Postgres {
            sql.execute(POSTGRES, &values).await?;
            return Ok(());
        }
        let transaction = sql.transaction_id();
        if transaction.is_some() {
            sql.execute(MARIADB_BRANCH, &[topic, key]).await?;
        }
        let transaction = Value::OptionalText(transaction.as_deref());
        let values = [
            id,
            topic,
            key,
            kind,
            payload,
            trace_parent,
            transaction,
            topic,
            key,
        ];
        match sql.execute(MARIADB, &values).await? {
            1 => Ok(()),
            _ => Err(SendError::NoSlots),
        }
    }

    /// Checks an event, and creates the headers of its message.
    fn headers(&self, event: Event<'_>) -> Result<Headers, SendError> {
        check("topic", &self.topic)?;
        check("key", event.key)?;
        check("kind", event.kind)?;
        if let Some(trace_parent) = &self.trace_parent {
            check("trace parent", trace_parent)?;
        }
        let bytes = event.payload.len();
        if bytes > MAX_PAYLOAD {
            return Err(SendError::TooLarge { bytes });
        }
        let trace_parent = self.trace_parent.clone();
        Ok(Headers {
            id: Uuid::now_v7().to_string(),
            trace_parent: trace_parent.or_else(|| Some(Span::current().context()?.parent())),
        })
    }

    /// The parameters of [`POSTGRES`], which are also the first parameters of [`MARIADB`].
    fn values<'a>(&'a self, headers: &'a Headers, event: Event<'a>) -> [Value<'a>; 6] {
        [
            Value::Text(&headers.id),
            Value::Text(&self.topic),
            Value::Text(event.key),
            Value::Text(event.kind),
            Value::Bytes(event.payload),
            Value::OptionalText(headers.trace_parent.as_deref()),
        ]
    }

    /// The statements that create the tables of all outboxes of a database, for the service's migrations.
    pub fn migration(dialect: Dialect) -> impl Iterator<Item = &'static str> {
        OUTBOX.statements(dialect)
    }

    /// Creates or migrates the tables. Several processes may call this concurrently. The relay creates the tables, too, when it
    /// starts.
    ///
    /// # Errors
    ///
    /// The database cannot create a table.
    pub async fn create_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
        OUTBOX.create(sql).await
    }
}

fn check(name: &'static str, text: &str) -> Result<(), SendError> {
    match header_problem(text) {
        None => Ok(()),
        Some(problem) => Err(SendError::Malformed { name, problem }),
    }
}

/// Why a text cannot be a message's header.
pub(crate) fn header_problem(text: &str) -> Option<String> {
    if text.is_empty() {
        Some("is empty".to_owned())
    } else if text.contains(char::is_control) {
        Some("has a control character, which is not allowed in a header".to_owned())
    } else if text.len() > MAX_CHARACTERS && text.chars().count() > MAX_CHARACTERS {
        let characters = text.chars().count();
        Some(format!(
            "has {characters} characters, and the limit is {MAX_CHARACTERS}"
        ))
    } else {
        None
    }
}
