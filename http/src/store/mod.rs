//! Keys and responses in the service's database.
//!
//! A request claims its key with a lock in its SQL transaction. The lock ends with the transaction or its
//! connection, so nothing has to be cleaned up after a crash.

mod mariadb;
mod postgres;

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::time::Instant;
use unanimo_messages::{BoxError, Connection, Database, Dialect, Value};
use unanimo_sql::loan::{Isolation, Lender, Loan};
use unanimo_sql::schema::{HTTP, Schema};
use unanimo_sql::{Sql, with_default_timeout};

use crate::cipher::CipherError;
use crate::identity::{Identity, KeyId};
use crate::options::IdempotencyOptions;
use crate::response::StoredResponse;

/// The server's timeouts exceed the layer's timeout by this margin, so that the layer times out first, and
/// can still reply.
const MARGIN: Duration = Duration::from_secs(1);

/// Caps the timeout, so that times derived from it cannot overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(20 * 24 * 60 * 60);

/// Maximum retention in seconds, because the servers cannot subtract a much longer interval from a timestamp.
const MAX_RETENTION: i64 = 100 * 365 * 24 * 60 * 60;

/// Maximum rows that one statement of a clean-up deletes.
const DELETE_BATCH: u64 = 1000;

pub(crate) struct Store<D: Database> {
    lender: Lender<D>,
    /// Statement and idle transaction timeout. When it expires, the server releases the keys of a crashed
    /// process.
    server_timeout: Duration,
    /// How long responses are kept, in seconds.
    retention: i64,
}

/// The cause of a failed claim, other than a database error.
#[derive(Debug, Error)]
pub(crate) enum ClaimError {
    /// On MariaDB, a handler ended its transaction, which committed the key's row, and then failed. Some of
    /// the handler's changes may be committed, too.
    #[error("a handler ended its own SQL transaction, which committed the key without a response")]
    EndedByHandler,
    #[error("cannot decrypt the stored response with the id {id:032x}")]
    Unreadable { id: u128, source: CipherError },
}

pub(crate) enum Claim<C> {
    /// This connection's transaction has claimed the key.
    Granted(Loan<C>),
    /// The key has a response.
    Answered(StoredResponse),
    /// Another transaction has locked the key.
    Locked,
}

static TABLES: [&Schema; 1] = [&HTTP];

impl<D: Database> Store<D> {
    pub(crate) fn new(database: D, options: &IdempotencyOptions) -> Self {
        let retention = i64::try_from(options.retention.as_secs());
        let server_timeout = options.time_limit.saturating_add(MARGIN).min(MAX_TIMEOUT);
        Self {
            lender: Lender::for_tables(database, options.connections, server_timeout, &TABLES),
            server_timeout,
            retention: retention.map_or(MAX_RETENTION, |seconds| seconds.min(MAX_RETENTION)),
        }
    }

    /// Begins a transaction that locks the key, if the key is free and has no response. Waits for a
    /// connection until the deadline.
    pub(crate) async fn claim(
        &self,
        request: &Identity,
        deadline: Instant,
    ) -> Result<Claim<D::Connection>, BoxError> {
        // Pinned, because moving a future copies it, and the drivers' futures are large.
        let claimed = pin!(async {
            loop {
                let mut loan = self.lender.lease(deadline).await?;
                let state = match loan.dialect() {
                    Dialect::Postgres => postgres::claim(&mut loan, &request.id).await,
                    Dialect::MariaDb => mariadb::claim(&mut loan, request, self.expiry()).await,
                };
                let claim = match state {
                    Ok(KeyState::Acquired) => return Ok(Claim::Granted(loan)),
                    Ok(KeyState::Answered(record)) => {
                        match loan.dialect() {
                            Dialect::Postgres => postgres::confirm(loan, &request.id).await?,
                            Dialect::MariaDb => mariadb::confirm(loan, &request.id).await?,
                        }
                        let response = StoredResponse::decrypt(&record, &request.cipher);
                        let id = u128::from_be_bytes(request.id);
                        let response = response.map_err(|source| ClaimError::Unreadable { id, source });
                        return Ok(Claim::Answered(response?));
                    }
                    Ok(KeyState::Expired { received }) => {
                        mariadb::remove_unanswered(loan, &request.id, received).await?;
                        continue;
                    }
                    Ok(KeyState::Locked) => Ok(Claim::Locked),
                    Ok(KeyState::Unanswered) => Err(ClaimError::EndedByHandler.into()),
                    // The server may have closed this connection while it was idle. Others in the pool may be
                    // closed as well, so this retries until a connection works.
                    Err(_) if loan.was_idle() => continue,
                    Err(error) => return Err(error),
                };
                loan.roll_back().await;
                return claim;
            }
        });
        with_default_timeout(claimed).await
    }

    /// Seconds after which a committed key without a response is free again. Never less than the server's
    /// timeout, because the key's handler may run until then.
    fn expiry(&self) -> i64 {
        self.retention
            .max(self.server_timeout.as_secs_f64().ceil() as i64)
    }

    /// Stores a response, and commits it with the handler's changes.
    pub(crate) async fn commit(
        &self,
        loan: Loan<D::Connection>,
        request: &Identity,
        response: &StoredResponse,
    ) -> Result<(), BoxError> {
        let committed = pin!(async {
            let record = response.encrypt(&request.cipher)?;
            match loan.dialect() {
                Dialect::Postgres => postgres::commit(loan, &request.id, &record).await,
                Dialect::MariaDb => mariadb::commit(loan, request, &record).await,
            }
        });
        with_default_timeout(committed).await
    }

    /// Deletes the responses that are older than their retention, in batches. Returns their number.
    pub(crate) async fn clean_up(&self) -> Result<u64, BoxError> {
        let mut removed = 0;
        loop {
            let step = with_default_timeout(async {
                // At a higher level concurrent clean-ups would abort each other, or lock the gaps between
                // rows and block new keys.
                let mut loan = self.lender.begin(Isolation::ReadCommitted).await?;
                let removed = match loan.dialect() {
                    Dialect::Postgres => postgres::remove_old(&mut loan, self.retention).await?,
                    Dialect::MariaDb => mariadb::remove_old(&mut loan, self.retention).await?,
                };
                loan.commit().await?;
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

/// Ends the handler's part of a transaction, which checks the deferred constraints.
pub(crate) async fn take_back<C: Connection>(loan: &mut Loan<C>) -> Result<(), BoxError> {
    with_default_timeout(pin!(loan.take_back())).await
}

/// Rolls back after a handler's failure. A migration may have caused it by invalidating a cached statement,
/// which sqlx 0.8 never evicts.
pub(crate) async fn roll_back_failure<C: Connection>(mut loan: Loan<C>) {
    if with_default_timeout(loan.connection().forget_statements())
        .await
        .is_ok()
    {
        loan.roll_back().await;
    }
}

/// The id as two integers. The servers compare integers faster than bytes, and a session's character set
/// cannot alter them.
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
    /// As `Unanswered`, for so long that the key is free again. It was committed with this request time.
    Expired {
        received: i64,
    },
    Locked,
}

/// The tables, as SQL for a migration. The layer finds them by the connection's `search_path` (PostgreSQL) or
/// in its database (MariaDB).
pub fn tables(dialect: Dialect) -> String {
    HTTP.script(dialect)
}

/// Creates or migrates the tables. Several processes may call this concurrently.
///
/// # Errors
///
/// The role lacks the privilege to create tables: run [`tables`] as another role.
pub async fn create_tables(sql: &mut impl Sql) -> Result<(), BoxError> {
    HTTP.create(sql).await
}
