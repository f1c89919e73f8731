//! Lists sagas, and retries, skips or compensates their steps, for operators.

use std::time::SystemTime;

use bytes::Bytes;
use thiserror::Error;
use unanimo_sql::{
    BoxError, Connection as _, Database, DatabasePool, Row, Sql, Value, begin_read_committed,
    with_default_timeout,
};

use super::command::Command;
use super::record::{Record, Status, now};
use super::tables;
use crate::dead_letters::{
    NEVER, command_ordering_key, connections, from_micros, message_ordering_key, retry_ordering_key,
    to_micros,
};

/// The sagas of one kind, for operators.
///
/// A step or a compensation that fails repeatedly becomes a [dead letter](crate::DeadLetters), with the
/// saga's id as its key. This saga then waits for an operator, and others continue. A message that a saga
/// refuses also becomes a dead letter, which blocks later messages to the saga, but not its steps.
pub struct Sagas<D: Database> {
    saga: String,
    pool: DatabasePool<D>,
}

/// A saga as operators see it.
#[derive(Clone, Debug)]
pub struct Instance {
    /// Unique among the sagas of one name.
    pub id: String,
    /// Whether the saga runs, compensates, has ended, or needs an operator.
    pub status: Status,
    /// The step that runs, waits, or is compensated. Empty after the end.
    pub step: String,
    /// When the saga reached that step, or its end.
    pub since: SystemTime,
    /// The reason for the compensation.
    pub reason: Option<String>,
    /// The error of the last attempt, while the saga retries or needs an operator.
    pub error: Option<String>,
    /// The state, as JSON.
    pub state: Bytes,
}

/// An operator's request failed. After a [`Database`](Self::Database) error a command may still have been
/// sent.
#[derive(Debug, Error)]
pub enum SagaError {
    /// There is no such saga.
    #[error("there is no saga with the id {id:?}; it may have been deleted after it ended")]
    Unknown {
        /// The id of the requested saga.
        id: String,
    },
    /// The saga has ended, so it has no step to skip or abandon.
    #[error("the saga {id:?} has ended")]
    Ended {
        /// The id of the requested saga.
        id: String,
    },
    /// The saga has reached another step since the operator read its state.
    #[error("the saga {id:?} has advanced, and is at the step {step:?}: check its state again")]
    Moved {
        /// The id of the requested saga.
        id: String,
        /// The name of the step that the saga has reached.
        step: String,
    },
    /// The database failed.
    #[error("the database failed: {0}")]
    Database(#[from] BoxError),
}

impl<D: Database> Sagas<D> {
    /// The names of all kinds of sagas in a service's database, in order.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn names(database: D) -> Result<Vec<String>, SagaError> {
        let (pool, mut names) = (connections(database), Vec::<String>::new());
        loop {
            let last = names.last().map_or("", String::as_str);
            let rows = pool.query(&tables::NEXT_NAME, &[Value::Text(last)]).await?;
            match rows.first().and_then(|row| row.text(0)) {
                Some(name) => names.push(name),
                None => return Ok(names),
            }
        }
    }

    /// The sagas with this name in a service's database.
    pub fn new(database: D, saga: &str) -> Self {
        Self {
            saga: saga.to_owned(),
            pool: connections(database),
        }
    }

    /// Finds a saga. None if there is none with this id.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn state(&self, id: &str) -> Result<Option<Instance>, SagaError> {
        let key = [Value::Text(&self.saga), Value::Text(id)];
        let rows = self.pool.query(&tables::FIND, &key).await?;
        Ok(rows.first().map(Instance::read).transpose()?)
    }

    /// The sagas with this status: at most `limit`, with ids above `after`, in order.
    ///
    /// # Errors
    ///
    /// The database failed.
    pub async fn list(&self, status: Status, after: &str, limit: u16) -> Result<Vec<Instance>, SagaError> {
        let (saga, after) = (Value::Text(&self.saga), Value::Text(after));
        let limit = Value::Integer(limit.into());
        let rows = match status {
            Status::NeedsOperator => {
                self.pool
                    .query(&tables::LIST_STOPPED, &[saga, after, limit])
                    .await?
            }
            status => {
                let values = [saga, Value::Text(status.name()), after, limit];
                self.pool.query(&tables::LIST, &values).await?
            }
        };
        Ok(rows
            .iter()
            .map(Instance::read)
            .collect::<Result<Vec<_>, BoxError>>()?)
    }

    /// Retries the current step or compensation within about a second, with as many attempts as for a new
    /// one. Also retries the messages that the saga has refused, and restarts a saga whose command was
    /// discarded. A call whose key may have expired is not made: the saga stops again, until
    /// [`repeat_call`](Self::repeat_call) or [`skip`](Self::skip).
    ///
    /// # Errors
    ///
    /// [`SagaError::Unknown`], or a failure of the database.
    pub async fn retry(&self, id: &str) -> Result<(), SagaError> {
        self.send(id, Command::Run, None).await
    }

    /// As [`retry`](Self::retry), even if the [lifetime of the call's key](super::Step::key_lifetime) has
    /// passed. Ask the external service first: if an earlier attempt has taken effect, this repeats the
    /// effect. The step or compensation in `seen` begins anew, and so do its timeout and the lifetime of its
    /// key, which stays the same.
    ///
    /// # Errors
    ///
    /// As [`skip`](Self::skip).
    pub async fn repeat_call(&self, seen: &Instance) -> Result<(), SagaError> {
        self.send(&seen.id, Command::Run, Some(seen)).await
    }

    /// Continues as if the step or compensation in `seen` had succeeded, for example because an operator has
    /// done its work by hand.
    ///
    /// # Errors
    ///
    /// As [`compensate`](Self::compensate), or [`SagaError::Moved`] if the saga has left the step in `seen`.
    pub async fn skip(&self, seen: &Instance) -> Result<(), SagaError> {
        self.send(&seen.id, Command::Skip, Some(seen)).await
    }

    /// Abandons the current step of a running saga, and compensates all steps that may have effects. Does not
    /// abandon a compensation: see [`skip`](Self::skip).
    ///
    /// # Errors
    ///
    /// [`SagaError::Unknown`], [`SagaError::Ended`], or a failure of the database.
    pub async fn compensate(&self, id: &str) -> Result<(), SagaError> {
        self.send(id, Command::Compensate, None).await
    }

    async fn send(&self, id: &str, command: Command, seen: Option<&Instance>) -> Result<(), SagaError> {
        let refused = with_default_timeout(async {
            let mut lease = self.pool.take().await?;
            let sql = &mut lease.connection;
            begin_read_committed(sql).await?;
            let found = tables::lock(sql, &self.saga, id).await?;
            let id = id.to_owned();
            let refused = match found {
                None => Some(SagaError::Unknown { id }),
                // A message to an ended saga can still be retried.
                Some(record) if record.is_over() && (command != Command::Run || seen.is_some()) => {
                    Some(SagaError::Ended { id })
                }
                Some(record) if seen.is_some_and(|seen| !seen.is_at(&record)) => Some(SagaError::Moved {
                    id,
                    step: record.step,
                }),
                Some(record) => {
                    if command == Command::Run && seen.is_some() {
                        let values = [Value::Integer(now()), Value::Text(&self.saga), Value::Text(&id)];
                        let statement = tables::SET_SINCE.text(sql.dialect());
                        sql.execute(statement, &values).await?;
                    }
                    send_command(sql, &self.saga, &record, command).await?;
                    if command == Command::Run {
                        retry_ordering_key(sql, &self.saga, &message_ordering_key(&id)).await?;
                    }
                    None
                }
            };
            sql.commit().await?;
            lease.release();
            Ok(refused)
        });
        refused.await?.map_or(Ok(()), Err)
    }
}

/// Sends a command to a saga whose row is locked, and makes its failed commands due for a retry.
pub(super) async fn send_command(
    sql: &mut impl Sql,
    saga: &str,
    record: &Record,
    command: Command,
) -> Result<(), BoxError> {
    if !record.is_over() {
        let mut revision = record.revision;
        if command != Command::Run {
            // The failed command is retried before the new one. Raising the revision makes the saga ignore
            // the failed command.
            revision = record.next_operator_revision();
            let values = [
                Value::Integer(revision),
                Value::Text(saga),
                Value::Text(&record.id),
            ];
            let statement = tables::SET_REVISION.text(sql.dialect());
            sql.execute(statement, &values).await?;
        }
        command.send(sql, saga, &record.id, revision).await?;
    }
    retry_ordering_key(sql, saga, &command_ordering_key(&record.id)).await
}

impl Instance {
    /// Whether the saga is still at this step, or its compensation.
    fn is_at(&self, record: &Record) -> bool {
        self.step == record.step && to_micros(self.since) == record.since
    }

    /// Reads a saga's row, followed by two columns for its failed command: the error and the time of the next
    /// attempt.
    fn read(row: &Row) -> Result<Self, BoxError> {
        let record = tables::read(row)?;
        let needs_operator = row.integer(9) == NEVER;
        Ok(Self {
            id: record.id,
            status: if needs_operator {
                Status::NeedsOperator
            } else {
                record.status
            },
            step: record.step,
            since: from_micros(record.since),
            reason: record.reason,
            // The stored error is empty if the command has just moved to the head of its blocked key's queue.
            error: row.text(8).filter(|error| !error.is_empty()),
            state: record.state,
        })
    }
}
