//! Keys and responses in the service's database.
//!
//! A request claims its key with a lock in its SQL transaction. The lock ends with the transaction or its connection, so nothing has to
//! be cleaned up after a crash.

mod mariadb;
mod postgres;

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::time::Instant;
use unanimo_messages::{BoxError, Connection, Database, Dialect, Sql as _, Value};
use unanimo_sql::{DatabaseLease, DatabasePool, with_default_timeout};

use crate::cipher::CipherError;
use crate::identity::{Identity, KeyId};
use crate::options::IdempotencyOptions;
use crate::response::StoredResponse;

/// The server's timeouts exceed the layer's timeout by this margin, so that the layer times out first, and can still reply.
const MARGIN: Duration = Duration::from_secs(1);

/// The maximum timeout that both servers accept.
const MAX_TIMEOUT: Duration = Duration::from_secs(20 * 24 * 60 * 60);

/// Maximum retention in seconds, because the servers cannot subtract a much longer interval from a timestamp.
const MAX_RETENTION: i64 = 100 * 365 * 24 * 60 * 60;

/// Maximum rows that one statement of a clean-up deletes.
const DELETE_BATCH: u64 = 1000;

pub(crate) struct Store<D: Database> {
    pool: DatabasePool<D>,
    /// Statement and idle transaction timeout. When it expires, the server releases the keys of a crashed process.
    server_timeout: Duration,
    /// How long responses are kept, in seconds.
    retention: i64,
}

/// The cause of a failed claim, other than a database error.
#[derive(Debug, Error)]
pub(crate) enum ClaimError {
    /// On MariaDB, a handler ended its transaction, which committed the key's row, and then failed. Some of the handler's changes may be
    /// committed, too.
    #[error("a handler ended its own SQL transaction, which committed the key without a response")]
    EndedByHandler,
    #[error("cannot decrypt the stored response with the id {id:032x}")]
    Unreadable { id: u128, source: CipherError },
    #[error("all connections are in use")]
    NoConnection,
}

pub(crate) enum Claim<C> {
    /// This connection's transaction has claimed the key.
    Granted(DatabaseLease<C>),
    /// The key has a response.
    Answered(StoredResponse),
    /// Another transaction holds the key.
    Held,
}

impl<D: Database> Store<D> {
    pub(crate) fn new(database: D, options: &IdempotencyOptions) -> Self {
        let retention = i64::try_from(options.retention.as_secs());
        Self {
            pool: DatabasePool::new(database, options.connections, mariadb::SESSION),
            server_timeout: options.time_limit.saturating_add(MARGIN).min(MAX_TIMEOUT),
            retention: retention.map_or(MAX_RETENTION, |seconds| seconds.min(MAX_RETENTION)),
        }
    }

    /// Begins a transaction that holds the key, if the key is free and has no response. Waits for a connection until the deadline.
    pub(crate) async fn claim(
        &self,
        request: &Identity,
        deadline: Instant,
    ) -> Result<Claim<D::Connection>, BoxError> {
        // Pinned, because moving a future copies it, and the drivers' futures are large.
        let claimed = pin!(async {
            loop {
                let lease = self.pool.take_until(deadline).await?;
                let mut lease = self.set_timeouts(lease.ok_or(ClaimError::NoConnection)?).await?;
                let sql = &mut lease.connection;
                let state = match sql.dialect() {
                    Dialect::Postgres => postgres::claim(sql, &request.id, self.server_timeout).await,
                    Dialect::MariaDb => mariadb::claim(sql, request, self.expiry()).await,
                };
                let claim = match state {
                    Ok(KeyState::Acquired) => return Ok(Claim::Granted(lease)),
                    Ok(KeyState::Answered(record)) => {
                        confirm(lease, request).await?;
                        let response = StoredResponse::decrypt(&record, &request.cipher);
                        let id = u128::from_be_bytes(request.id);
                        let response = response.map_err(|source| ClaimError::Unreadable { id, source });
                        return Ok(Claim::Answered(response?));
                    }
                    Ok(KeyState::Held) => Ok(Claim::Held),
                    Ok(KeyState::Unanswered) => Err(ClaimError::EndedByHandler.into()),
                    // The server may have closed this connection while it was idle. Others in the pool may be closed as well, so this
                    // retries until a connection works.
                    Err(_) if lease.was_idle => continue,
                    Err(error) => return Err(error),
                };
                roll_back(lease).await;
                return claim;
            }
        });
        with_default_timeout(claimed).await
    }

    /// Seconds after which a committed key without a response is free again. Never less than the server's timeout, because the key's
    /// handler may run until then.
    fn expiry(&self) -> i64 {
        self.retention
            .max(self.server_timeout.as_secs_f64().ceil() as i64)
    }

    /// Sets the statement and idle timeouts of a new session.
    async fn set_timeouts(
        &self,
        mut lease: DatabaseLease<D::Connection>,
    ) -> Result<DatabaseLease<D::Connection>, BoxError> {
        if lease.was_idle {
            return Ok(lease);
        }
        let sql = &mut lease.connection;
        match sql.dialect() {
            Dialect::Postgres => postgres::set_timeouts(sql, self.server_timeout).await?,
            Dialect::MariaDb => mariadb::set_timeouts(sql, self.server_timeout).await?,
        }
        Ok(lease)
    }

    /// Stores a response, and commits it with the handler's changes.
    pub(crate) async fn commit(
        &self,
        mut lease: DatabaseLease<D::Connection>,
        request: &Identity,
        response: &StoredResponse,
    ) -> Result<(), BoxError> {
        let committed = pin!(async {
            let sql = &mut lease.connection;
            let record = response.encrypt(&request.cipher)?;
            match sql.dialect() {
                Dialect::Postgres => postgres::commit(sql, &request.id, &record).await?,
                Dialect::MariaDb => mariadb::commit(sql, request, &record).await?,
            }
            lease.release();
            Ok(())
        });
        with_default_timeout(committed).await
    }

    /// Deletes the responses that are older than their retention, in batches. Returns their number.
    pub(crate) async fn clean_up(&self) -> Result<u64, BoxError> {
        let mut removed = 0;
        loop {
            let step = with_default_timeout(async {
                let mut lease = self.set_timeouts(self.pool.take().await?).await?;
                let sql = &mut lease.connection;
                let removed = match sql.dialect() {
                    Dialect::Postgres => postgres::remove_old(sql, self.retention).await?,
                    Dialect::MariaDb => mariadb::remove_old(sql, self.retention).await?,
                };
                lease.release();
                Ok(removed)
            });
            let step = step.await?;
            removed += step;
            if step < DELETE_BATCH {
                return Ok(removed);
            }
        }
    }
}

/// Ends the transaction of a duplicate request, and returns once the stored response is durable.
async fn confirm<C: Connection>(mut lease: DatabaseLease<C>, request: &Identity) -> Result<(), BoxError> {
    let sql = &mut lease.connection;
    match sql.dialect() {
        Dialect::Postgres => postgres::confirm(sql, &request.id).await?,
        Dialect::MariaDb => mariadb::confirm(sql, &request.id).await?,
    }
    lease.release();
    Ok(())
}

/// Rolls back, and keeps the connection if it still works.
pub(crate) async fn roll_back<C: Connection>(mut lease: DatabaseLease<C>) {
    let sql = &mut lease.connection;
    let done = match sql.dialect() {
        Dialect::Postgres => with_default_timeout(postgres::roll_back(sql)).await,
        Dialect::MariaDb => with_default_timeout(mariadb::roll_back(sql)).await,
    };
    if done.is_ok() {
        lease.release();
    }
}

/// Like [`roll_back`], but also discards session state that may have caused the handler's failure, or could make later handlers fail.
pub(crate) async fn roll_back_failure<C: Connection>(mut lease: DatabaseLease<C>) {
    let sql = &mut lease.connection;
    match sql.dialect() {
        // A migration may have invalidated a cached statement, and sqlx 0.8 never evicts it.
        Dialect::Postgres => {
            if with_default_timeout(sql.forget_statements()).await.is_ok() {
                roll_back(lease).await;
            }
        }
        // Temporary tables and user locks survive a rollback, so the connection is closed. The explicit rollback releases the key before
        // the layer replies.
        Dialect::MariaDb => _ = with_default_timeout(mariadb::roll_back(sql)).await,
    }
}

/// The id as two integers. The servers compare integers faster than bytes, and a session's character set cannot alter them.
fn halves(id: &KeyId) -> [Value<'static>; 2] {
    let id = i128::from_be_bytes(*id);
    [(id >> 64) as i64, id as i64].map(Value::Integer)
}

/// The state of a key, as a claiming transaction finds it.
enum KeyState {
    Acquired,
    /// The key has a response, with this record.
    Answered(Bytes),
    /// The key is committed, and has no response.
    Unanswered,
    Held,
}
