//! Dead letters: messages that a consumer could not handle, and later messages of their keys.
//!
//! A failing message cannot stay unacknowledged at the broker, where it would soon stop all other messages.
//! Nor can the consumer skip it, because later messages of its key may depend on it. So the consumer moves it
//! into the service's database, and its key is then *blocked*: later messages of that key are stored behind
//! it, and other keys continue.
//!
//! Any process of the consumer may claim a blocked key, and retry its first message with backoff. After the
//! last attempt the message waits for an operator. When it succeeds or is discarded, the messages behind it
//! are handled in order, and the last one unblocks the key.
//!
//! `queue` is the consumer's side, and [`DeadLetters`] the operator's.

mod letter;
mod queue;
mod tables;

use std::time::Duration;

use thiserror::Error;
use unanimo_sql::{
    BoxError, Connection, Database, DatabasePool, Sql, Value, begin_read_committed, with_default_timeout,
};

use crate::inbox::{Inbox, Mark};
pub use letter::DeadLetter;
pub(crate) use letter::{MessageResult, RUN_COMMAND, is_saga_command, ordering_key};
#[cfg(feature = "sagas")]
pub(crate) use letter::{command_ordering_key, excerpt, from_micros, message_ordering_key, to_micros};
pub(crate) use queue::{Claim, LEASE, Queue, Reason, connections};
use queue::{micros_after, remove};
pub(crate) use tables::NEVER;

/// The number of messages that `list` scans for each requested dead letter, before it falls back to a query
/// of all keys.
const WINDOW_PER_LETTER: i64 = 10;

/// The dead letters in a service's database, for operators.
///
/// A message that fails repeatedly blocks only its key: later messages of that key wait behind it, in order.
/// When an operator has retried or discarded the first message, the consumer continues with the others.
pub struct DeadLetters<D: Database> {
    pool: DatabasePool<D>,
}

/// A dead letter cannot be retried or discarded.
#[derive(Debug, Error)]
pub enum DeadLetterError {
    /// There is no dead letter with this number.
    #[error("there is no dead letter {number}; it may already have been retried or dropped")]
    Unknown {
        /// The requested dead letter number.
        number: i64,
    },
    /// The database failed.
    #[error("the database failed: {0}")]
    Database(#[from] BoxError),
}

impl<D: Database> DeadLetters<D> {
    /// The dead letters of all consumers that use this database.
    pub fn new(database: D) -> Self {
        Self {
            pool: connections(database),
        }
    }

    /// The first messages of blocked keys: at most `limit`, with numbers above `after`, in order. The result
    /// includes their payloads, so use a small limit.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn list(&self, after: i64, limit: u16) -> Result<Vec<DeadLetter>, DeadLetterError> {
        let page_size = i64::from(limit);
        // The windowed query is fast for many keys with few messages each, and the full query for a few keys
        // with many messages.
        let [after, window, page_size] =
            [after, page_size * WINDOW_PER_LETTER, page_size].map(Value::Integer);
        let mut rows = self
            .pool
            .query(&tables::LIST_WINDOW, &[after, window, page_size])
            .await?;
        if rows.len() < usize::from(limit) {
            rows = self.pool.query(&tables::LIST, &[after, page_size]).await?;
        }
        Ok(rows.iter().map(DeadLetter::read).collect())
    }

    /// Finds the dead letter with this number. None if there is none, or if the message waits behind another.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn find(&self, number: i64) -> Result<Option<DeadLetter>, DeadLetterError> {
        let next = self.list(number.saturating_sub(1), 1).await?.pop();
        Ok(next.filter(|letter| letter.number == number))
    }

    /// Retries this message, and then the others of its key. The consumer starts within about a second, with
    /// as many attempts as for a new message. An unreadable message is offered to the consumer's
    /// [mapping](crate::Consumer::map_unreadable).
    ///
    /// # Errors
    ///
    /// [`DeadLetterError`]
    pub async fn retry(&self, number: i64) -> Result<(), DeadLetterError> {
        let position = self.position(number).await?;
        let values = [
            Value::Integer(micros_after(Duration::ZERO)),
            Value::Text(&position.consumer),
            Value::Text(&position.ordering_key),
        ];
        self.pool.execute(&tables::RETRY, &values).await?;
        Ok(())
    }

    /// Retries all messages of a consumer that wait for an operator, except unreadable ones. Returns their
    /// count. A message that has arrived after the inbox's window stops again, because it may have had its
    /// effects: only [`retry`](Self::retry) lets it through.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn retry_all(&self, consumer: &str) -> Result<u64, DeadLetterError> {
        let inbox = Inbox::new(consumer);
        let values = [
            Value::Integer(micros_after(Duration::ZERO)),
            Value::Text(inbox.consumer()),
            Value::Integer(NEVER),
        ];
        Ok(self.pool.execute(&tables::RETRY_ALL, &values).await?)
    }

    /// Deletes a message without handling it. The consumer continues with the next one of its key.
    ///
    /// # Errors
    ///
    /// [`DeadLetterError`]
    pub async fn discard(&self, number: i64) -> Result<(), DeadLetterError> {
        let position = self.position(number).await?;
        let removed = with_default_timeout(async {
            let mut lease = self.pool.take().await?;
            let query = tables::READ.text(lease.connection.dialect());
            let rows = lease.connection.query(query, &[Value::Integer(number)]).await?;
            // One transaction, because a retry would skip the effects of a message that has a mark and was
            // not removed.
            begin_read_committed(&mut lease.connection).await?;
            // A saga's run command gets no inbox mark, because the saga would conclude from the mark that the
            // failed step has committed.
            if let Some((_, Ok(message))) = rows.first().map(letter::read)
                && message.kind != RUN_COMMAND
            {
                // The broker may redeliver the message. The mark makes the inbox treat it as handled.
                Inbox::new(&position.consumer)
                    .mark(&mut lease.connection, &Mark::from(&message))
                    .await?;
            }
            let key = (position.consumer.as_str(), position.ordering_key.as_str());
            remove(&mut lease.connection, key, number, |_| {
                micros_after(Duration::ZERO)
            })
            .await?;
            lease.release();
            Ok(())
        });
        Ok(removed.await?)
    }

    async fn position(&self, number: i64) -> Result<LetterPosition, DeadLetterError> {
        let rows = self
            .pool
            .query(&tables::POSITION, &[Value::Integer(number)])
            .await?;
        let row = rows.first().ok_or(DeadLetterError::Unknown { number })?;
        Ok(LetterPosition {
            consumer: row.text(0).unwrap_or_default(),
            ordering_key: row.text(1).unwrap_or_default(),
        })
    }
}

/// Makes the dead letters with this ordering key, if any, due for a retry. Call it in the SQL transaction
/// that removes the cause.
#[cfg(feature = "sagas")]
pub(crate) async fn retry_ordering_key(
    sql: &mut impl Sql,
    consumer: &str,
    ordering_key: &str,
) -> Result<(), BoxError> {
    let values = [
        Value::Integer(micros_after(Duration::ZERO)),
        Value::Text(consumer),
        Value::Text(ordering_key),
    ];
    sql.execute(tables::RETRY.text(sql.dialect()), &values).await?;
    Ok(())
}

/// Whether a failed message blocks this ordering key.
#[cfg(feature = "sagas")]
pub(crate) async fn is_blocked(
    sql: &mut impl Connection,
    consumer: &str,
    ordering_key: &str,
) -> Result<bool, BoxError> {
    let query = tables::FIND.text(sql.dialect());
    let found = sql
        .query(query, &[Value::Text(consumer), Value::Text(ordering_key)])
        .await?;
    Ok(!found.is_empty())
}

/// Whether an operator or a saga's deadline has requested a retry of this ordering key. Also true at the
/// first attempt of a message that has waited behind another. False during automatic retries.
#[cfg(feature = "sagas")]
pub(crate) async fn is_retry_requested(
    sql: &mut impl Connection,
    consumer: &str,
    ordering_key: &str,
) -> Result<bool, BoxError> {
    let query = tables::FIND_REQUESTED.text(sql.dialect());
    let key = [Value::Text(consumer), Value::Text(ordering_key)];
    Ok(!sql.query(query, &key).await?.is_empty())
}

/// The queue of a dead letter.
struct LetterPosition {
    consumer: String,
    ordering_key: String,
}
