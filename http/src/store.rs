//! Keys and responses in the service's database.
//!
//! A request claims its key with a lock in its SQL transaction. The lock ends with the transaction or its connection, so nothing has to
//! be cleaned up after a crash. A unique constraint on the key ensures that there is one response for each key, even if a lock is lost.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::time::Instant;
use unanimo_messages::border::{Lease, Pool, in_time};
use unanimo_messages::{BoxError, Connection, Database, Dialect, Sql as _, Value};

use crate::cipher::CipherError;
use crate::identity::{Identity, KeyId};
use crate::response::StoredResponse;

/// The server's limits exceed the layer's timeout by this margin, so that the layer times out first, and can still reply.
const MARGIN: Duration = Duration::from_secs(1);

/// The maximum limit that both servers accept.
const LONGEST: Duration = Duration::from_secs(20 * 24 * 60 * 60);

/// After a deadlock the server has rolled back the transaction, but the handler may continue. Without autocommit its further statements
/// are not committed.
const MARIADB_SESSION: &str = "set autocommit = 0";

/// Limits the idle time within a transaction, and the time of each statement, unless the service sets its own limit.
const MARIADB_LIMITS: &str = "set idle_transaction_timeout = ?, \
     max_statement_time = if(@@max_statement_time = 0, ?, @@max_statement_time)";

const POSTGRES_LIMITS: &str = "select \
     set_config('idle_in_transaction_session_timeout', $1, false), \
     set_config('statement_timeout', \
         case current_setting('statement_timeout') when '0' then $1 else current_setting('statement_timeout') end, false)";

/// Takes the key's lock, and returns a row if it is free.
const POSTGRES_LOCK: &str =
    "select where pg_try_advisory_xact_lock($1 # 'unanimo_http_responses'::regclass::oid::bigint)";

/// Takes the key's lock in a session that a pooler shares, and sets the limits for this transaction only.
const POSTGRES_LIMITED_LOCK: &str = "select \
     set_config('idle_in_transaction_session_timeout', $2, true), \
     set_config('statement_timeout', \
         case current_setting('statement_timeout') when '0' then $2 else current_setting('statement_timeout') end, true) \
     where pg_try_advisory_xact_lock($1 # 'unanimo_http_responses'::regclass::oid::bigint)";

/// A separate statement from the lock, because its snapshot has to include the commit of the lock's last owner.
const POSTGRES_FIND: &str = "select from unanimo_http_responses where id = $1";

const POSTGRES_READ: &str = "select response from unanimo_http_responses where id = $1";

/// Stores a response. Fails if the key has one.
const POSTGRES_STORE: &str = "insert into unanimo_http_responses (id, response) values ($1, $2)";

/// Inserts the key, and thereby locks it. Returns an error immediately if another transaction holds the lock, and changes nothing if the
/// key is committed.
const MARIADB_CLAIM: &str =
    "set statement innodb_lock_wait_timeout = 0 for insert ignore into unanimo_http_keys (id) values (?)";

/// Like [`MARIADB_CLAIM`], but slower, and without the error if another transaction holds the lock (1205): then it changes nothing.
const MARIADB_TRY_CLAIM: &str = "begin not atomic \
     declare continue handler for 1205 begin end; \
     set statement innodb_lock_wait_timeout = 0 for insert ignore into unanimo_http_keys (id) values (?); \
     end";

const MARIADB_READ: &str =
    "select response from unanimo_http_keys left join unanimo_http_responses using (id) where id = ?";

/// Ends the transaction of a repeated request, and waits until the response that it has found is durable. For this it commits a change of
/// its own, because a commit returns only when all earlier ones are durable. The rollback first releases the shared lock of the row,
/// which other repetitions may hold, too: otherwise their updates would deadlock.
const MARIADB_CONFIRM: &str = "begin not atomic \
     rollback; \
     set statement time_zone = '+00:00' for \
     update unanimo_http_keys set created = created + interval 1 microsecond where id = ?; \
     commit; \
     end";

/// Stores a response and commits, in one round trip. Returns an error if the server has rolled back the transaction, and with it the
/// key, or if another request has stored a response since. A handler may have switched the check off for its session.
const MARIADB_STORE: &str = "begin not atomic \
     set statement foreign_key_checks = 1 for \
     insert into unanimo_http_responses (id, response) values (?, ?); \
     commit; \
     end";

/// Maximum retention in seconds, because the servers cannot subtract a much longer interval from a timestamp.
const CENTURY: i64 = 100 * 365 * 24 * 60 * 60;

/// Maximum rows that one statement of a clean-up deletes.
const STEP: u64 = 1000;

const POSTGRES_REMOVE: &str = "delete from unanimo_http_responses where id = any(array(\
     select id from unanimo_http_responses where created < now() - $1 * interval '1 second' \
     order by created limit 1000 for update skip locked))";

/// Also deletes the responses, by the foreign key, which a handler may have switched off for its session. MariaDB subtracts intervals from
/// local time, which is wrong by an hour across a change to or from summer time.
const MARIADB_REMOVE: &str = "set statement foreign_key_checks = 1, time_zone = '+00:00' for \
     delete from unanimo_http_keys where created < current_timestamp(6) - interval ? second order by created limit 1000";

/// With the default isolation level the clean-up would lock the gaps between rows, and block new keys.
const READ_COMMITTED: &str = "set transaction isolation level read committed";

pub(crate) struct Store<D: Database> {
    pool: Pool<D>,
    /// Limit of each statement and of the idle time in a transaction. After it the server releases the keys of a crashed process.
    limit: Duration,
}

/// Why a key cannot be claimed although the database works.
#[derive(Debug, Error)]
pub(crate) enum ClaimError {
    /// The handler has ended its transaction, which committed the claimed row on MariaDB, and has then failed. Some of the handler's
    /// changes may be committed, too.
    #[error(
        "a handler has ended its SQL transaction by itself, and with it committed a key that has no response"
    )]
    EndedByHandler,
    #[error("the row with the id {id:032x} in unanimo_http_responses cannot be read")]
    Unreadable { id: u128, source: CipherError },
    #[error("all connections are in use")]
    NoConnection,
}

/// The result of a claim.
pub(crate) enum Claim<C> {
    /// This connection's transaction has claimed the key.
    Granted(Lease<C>),
    /// The key has a response.
    Answered(StoredResponse),
    /// Another transaction holds the key.
    Held,
}

impl<D: Database> Store<D> {
    /// A store for handlers that take at most `time_limit`.
    pub(crate) fn new(database: D, connections: usize, time_limit: Duration) -> Self {
        Self {
            pool: Pool::new(database, connections, MARIADB_SESSION),
            limit: time_limit.saturating_add(MARGIN).min(LONGEST),
        }
    }

    /// Begins a transaction that holds the key, if the key is free and has no response. Waits for a connection until the deadline.
    pub(crate) async fn claim(
        &self,
        request: &Identity,
        deadline: Instant,
    ) -> Result<Claim<D::Connection>, BoxError> {
        // Pinned, because a moved future is copied whole, and a driver's are large.
        let claimed = pin!(async {
            loop {
                let lease = self.pool.take_until(deadline).await?;
                let mut lease = self.set_limits(lease.ok_or(ClaimError::NoConnection)?).await?;
                let claim = match self.take(&mut lease.connection, &request.id).await {
                    Ok(KeyState::Taken) => return Ok(Claim::Granted(lease)),
                    Ok(KeyState::Answered(record)) => {
                        confirm(lease, &request.id).await?;
                        let response = StoredResponse::decrypt(&record, &request.cipher);
                        let id = u128::from_be_bytes(request.id);
                        let response = response.map_err(|source| ClaimError::Unreadable { id, source });
                        return Ok(Claim::Answered(response?));
                    }
                    Ok(KeyState::Held) => Ok(Claim::Held),
                    Ok(KeyState::Unanswered) => Err(ClaimError::EndedByHandler.into()),
                    // The server may have closed this connection while it was idle. Others in the pool may be closed as well, so this
                    // repeats until a connection works.
                    Err(_) if lease.was_idle => continue,
                    Err(error) => return Err(error),
                };
                roll_back(lease).await;
                return claim;
            }
        });
        in_time(claimed).await
    }

    /// Sets the limits of a new session. Behind a pooler, where clients share sessions, each claim sets them for its transaction.
    async fn set_limits(&self, mut lease: Lease<D::Connection>) -> Result<Lease<D::Connection>, BoxError> {
        if lease.was_idle {
            return Ok(lease);
        }
        let sql = &mut lease.connection;
        match sql.dialect() {
            Dialect::Postgres if sql.owns_session() => {
                let limit = self.limit.as_millis().to_string();
                sql.execute(POSTGRES_LIMITS, &[Value::Text(&limit)]).await?;
            }
            Dialect::Postgres => {}
            Dialect::MariaDb => {
                let seconds = Value::Integer(self.limit.as_secs_f64().ceil() as i64);
                sql.execute(MARIADB_LIMITS, &[seconds, seconds]).await?;
            }
        }
        Ok(lease)
    }

    async fn take(&self, sql: &mut D::Connection, id: &KeyId) -> Result<KeyState, BoxError> {
        let key = [Value::Bytes(id)];
        let (is_taken, read) = match sql.dialect() {
            Dialect::Postgres => {
                let [a, b, c, d, e, f, g, h, ..] = *id;
                let lock = Value::Integer(i64::from_be_bytes([a, b, c, d, e, f, g, h]));
                let limit = self.limit.as_millis().to_string();
                let values = [lock, Value::Text(&limit)];
                let lock = match sql.owns_session() {
                    true => (POSTGRES_LOCK, &values[..1]),
                    false => (POSTGRES_LIMITED_LOCK, &values[..]),
                };
                match sql.begin_with(&[lock, (POSTGRES_FIND, &key[..])]).await?[..] {
                    [1, 0] => return Ok(KeyState::Taken),
                    [0, 0] => return Ok(KeyState::Held),
                    [taken, _] => (taken == 1, POSTGRES_READ),
                    _ => return Err("the server did not answer each statement".into()),
                }
            }
            Dialect::MariaDb => {
                let claimed = match sql.execute(MARIADB_CLAIM, &key).await {
                    Ok(claimed) => claimed,
                    // Uses a second statement to learn whether another transaction holds the key, because the error's type depends on the
                    // driver.
                    Err(error) => {
                        let tried = sql.execute(MARIADB_TRY_CLAIM, &key).await;
                        tried.map_err(|_| error)?
                    }
                };
                if claimed == 1 {
                    return Ok(KeyState::Taken);
                }
                (false, MARIADB_READ)
            }
        };
        let rows = sql.query(read, &key).await?;
        Ok(match rows.first().map(|row| row.bytes(0)) {
            Some(Some(record)) => KeyState::Answered(record),
            Some(None) => KeyState::Unanswered,
            // The clean-up has deleted the response since the first statement.
            None if is_taken => KeyState::Taken,
            None => KeyState::Held,
        })
    }

    /// Stores a response, and commits it with the handler's changes.
    pub(crate) async fn commit(
        &self,
        mut lease: Lease<D::Connection>,
        request: &Identity,
        response: &StoredResponse,
    ) -> Result<(), BoxError> {
        let committed = pin!(async {
            let sql = &mut lease.connection;
            let record = response.encrypt(&request.cipher)?;
            let values = [Value::Bytes(&request.id), Value::Bytes(&record)];
            match sql.dialect() {
                Dialect::Postgres => sql.commit_with_literals(POSTGRES_STORE, &values).await?,
                Dialect::MariaDb => sql.execute(MARIADB_STORE, &values).await?,
            };
            lease.give_back();
            Ok(())
        });
        in_time(committed).await
    }

    /// Deletes the responses that are older than `retention`, in steps. Returns their number.
    pub(crate) async fn clean_up(&self, retention: Duration) -> Result<u64, BoxError> {
        let seconds = i64::try_from(retention.as_secs()).map_or(CENTURY, |seconds| seconds.min(CENTURY));
        let mut removed = 0;
        loop {
            let step = in_time(async {
                let mut lease = self.set_limits(self.pool.take().await?).await?;
                let sql = &mut lease.connection;
                let remove = match sql.dialect() {
                    Dialect::Postgres => POSTGRES_REMOVE,
                    Dialect::MariaDb => {
                        sql.execute(READ_COMMITTED, &[]).await?;
                        MARIADB_REMOVE
                    }
                };
                sql.begin().await?;
                let removed = sql.execute(remove, &[Value::Integer(seconds)]).await?;
                sql.commit().await?;
                lease.give_back();
                Ok(removed)
            });
            let step = step.await?;
            removed += step;
            if step < STEP {
                return Ok(removed);
            }
        }
    }
}

/// Ends the transaction of a repeated request. On MariaDB the response may be visible before it is durable. This waits until it is,
/// because a crash could otherwise undo a response that the client has received.
async fn confirm<C: Connection>(mut lease: Lease<C>, id: &KeyId) -> Result<(), BoxError> {
    match lease.connection.dialect() {
        Dialect::Postgres => roll_back(lease).await,
        Dialect::MariaDb => {
            let key = [Value::Bytes(id)];
            lease.connection.execute(MARIADB_CONFIRM, &key).await?;
            lease.give_back();
        }
    }
    Ok(())
}

/// Rolls back, and keeps the connection if it still works.
pub(crate) async fn roll_back<C: Connection>(mut lease: Lease<C>) {
    let done = in_time(lease.connection.execute("rollback", &[])).await;
    if done.is_ok() {
        lease.give_back();
    }
}

/// The state of a key, as a claiming transaction finds it.
enum KeyState {
    Taken,
    /// The key has a response, with this record.
    Answered(Bytes),
    /// The key is committed, and has no response.
    Unanswered,
    Held,
}
