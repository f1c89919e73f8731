//! The blocked keys of a consumer, shared by its processes.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use tokio::sync::Mutex;
use unanimo_sql::unfit_value::is_untranslatable;
use unanimo_sql::{
    BoxError, Connection, Database, DatabasePool, Row, Schema, Sql as _, Statement, Value,
    begin_read_committed, with_default_timeout,
};

use super::letter::{
    MessageColumns, MessageResult, dead_letter_ordering_key, excerpt, mark, read, to_micros,
};
use super::tables::{self, NEVER};
use crate::inbox::{Inbox, Mark, hash};
use crate::message::Message;

/// Lease of a claim on a key. The process renews it while it handles the key's messages. After a crash the
/// lease expires, and another process claims the key.
pub(crate) const LEASE: Duration = Duration::from_secs(10);

/// Returns a row if this letter was already [late](Inbox::is_late) at its arrival, and no operator has
/// retried it singly.
static FIND_UNREPORTED_LATE: Statement = Statement::new(
    "select 1 from unanimo_dead_letters l join unanimo_blocked_keys k on k.consumer = l.consumer and k.lane = l.lane \
     where l.number = $1 and l.mark = $2 and k.error = ''",
);

/// The column `mark` of a letter that was late at its arrival. One that only grows old while it waits is
/// known to be unhandled.
fn late_mark(message: &Message) -> String {
    format!("late:{}", hash(Mark::from(message).id()))
}

pub(crate) struct Queue<D: Database> {
    inbox: Inbox,
    consumer: String,
    pool: DatabasePool<D>,
    /// Number of calls of `is_any_blocked`.
    check_calls: AtomicU64,
    last_check: Mutex<BlockedCheck>,
}

/// The latest result of the query that checks for blocked keys.
#[derive(Default)]
struct BlockedCheck {
    /// Calls with a lower number may use this result, because they began before the query.
    until: u64,
    is_any: bool,
}

/// A key that this process retries. If the claim expires, another process may retry the key at the same time;
/// the inbox prevents duplicate effects.
#[derive(Debug)]
pub(crate) struct Claim {
    pub(crate) ordering_key: String,
    pub(crate) attempts: u32,
    /// The expiry time, which also identifies the claim among those of all processes.
    due: i64,
}

/// Why a message is a dead letter, and when it is retried.
pub(crate) struct Reason<'a> {
    pub(crate) error: &'a str,
    pub(crate) attempts: u32,
    /// The backoff before the next attempt. None if the message waits for an operator.
    pub(crate) backoff: Option<Duration>,
}

impl Reason<'_> {
    fn due(&self) -> i64 {
        self.backoff.map_or(NEVER, micros_after)
    }
}

impl<D: Database> Queue<D> {
    pub(crate) fn new(inbox: &Inbox, database: D) -> Self {
        Self {
            inbox: inbox.clone(),
            consumer: inbox.consumer().to_owned(),
            pool: checked_connections(database, inbox.tables),
            check_calls: AtomicU64::new(0),
            last_check: Mutex::default(),
        }
    }

    pub(crate) fn pool(&self) -> &DatabasePool<D> {
        &self.pool
    }

    /// Whether the effects of a message are committed.
    pub(crate) async fn has_handled(&self, inbox: &Inbox, message: &Message) -> Result<bool, BoxError> {
        with_default_timeout(async {
            // The connection leaves the pool, because the probe may wait for a delivery in doubt.
            let lease = self.pool.take().await?;
            inbox.has(lease.into_inner().connection, message).await
        })
        .await
    }

    /// Stores this inbox's retention window, so that the clean-ups of other consumers do not delete its marks
    /// early.
    pub(crate) async fn keep_marks(&self, inbox: &Inbox) -> Result<(), BoxError> {
        with_default_timeout(async {
            let mut lease = self.pool.take().await?;
            inbox.keep_marks(&mut lease.connection).await?;
            lease.release();
            Ok(())
        })
        .await
    }

    /// Deletes the marks that are older than the retention windows of all inboxes.
    pub(crate) async fn clean_up(&self, inbox: &Inbox) -> Result<usize, BoxError> {
        with_default_timeout(async {
            // The connection does not return to the pool, because on MariaDB the clean-up changes the
            // session's lock timeout.
            let mut lease = self.pool.take().await?;
            inbox.clean_up(&mut lease.connection).await
        })
        .await
    }

    /// The number of blocked keys.
    pub(crate) async fn count(&self) -> Result<u64, BoxError> {
        let rows = self
            .pool
            .query(&tables::COUNT, &[Value::Text(&self.consumer)])
            .await?;
        Ok(rows.first().map_or(0, |row| row.integer(0).unsigned_abs()))
    }

    /// Whether a dead letter blocks this message's key.
    pub(crate) async fn is_blocked(&self, delivered: &MessageResult) -> Result<bool, BoxError> {
        if !self.is_any_blocked().await? {
            return Ok(false);
        }
        let ordering_key = dead_letter_ordering_key(delivered);
        let key = [Value::Text(&self.consumer), Value::Text(&ordering_key)];
        match self.pool.query_directly(&tables::FIND, &key).await {
            // The table cannot have a key that the database's encoding cannot express.
            Err(error) if is_untranslatable(&*error) => Ok(false),
            found => Ok(!found?.is_empty()),
        }
    }

    /// Queues a message if its key is blocked. Returns false if the key is free.
    pub(crate) async fn enqueue_if_blocked(&self, delivered: &MessageResult) -> Result<bool, BoxError> {
        with_default_timeout(async {
            let ordering_key = dead_letter_ordering_key(delivered);
            let key = [Value::Text(&self.consumer), Value::Text(&ordering_key)];
            let mut lease = self.pool.take().await?;
            let sql = &mut lease.connection;
            let dialect = sql.dialect();
            begin_read_committed(sql).await?;
            let is_blocked = !sql.query(tables::LOCK.text(dialect), &key).await?.is_empty();
            if is_blocked {
                self.add(sql, &ordering_key, delivered).await?;
            }
            sql.commit().await?;
            lease.release();
            Ok(is_blocked)
        })
        .await
    }

    /// Whether any key is blocked. Usually none is, so concurrent messages share this query.
    async fn is_any_blocked(&self) -> Result<bool, BoxError> {
        let number = self.check_calls.fetch_add(1, Ordering::SeqCst);
        let mut last_check = self.last_check.lock().await;
        if number >= last_check.until {
            let until = self.check_calls.load(Ordering::SeqCst);
            let consumer = [Value::Text(&self.consumer)];
            let is_any = !self
                .pool
                .query_directly(&tables::FIND_ANY, &consumer)
                .await?
                .is_empty();
            *last_check = BlockedCheck { until, is_any };
        }
        Ok(last_check.is_any)
    }

    /// Stores a dead letter, which blocks its key. If another process has already blocked the key, the
    /// message is queued behind the first one.
    pub(crate) async fn store_dead_letter(
        &self,
        delivered: &MessageResult,
        reason: &Reason<'_>,
    ) -> Result<(), BoxError> {
        let error = excerpt(reason.error);
        match self.store_with_error(delivered, reason, &error).await {
            Err(refusal) if is_untranslatable(&*refusal) => {
                self.store_with_error(delivered, reason, &escape(&error)).await
            }
            stored => stored,
        }
    }

    async fn store_with_error(
        &self,
        delivered: &MessageResult,
        reason: &Reason<'_>,
        error: &str,
    ) -> Result<(), BoxError> {
        with_default_timeout(async {
            let ordering_key = dead_letter_ordering_key(delivered);
            let (consumer, key_value) = (Value::Text(&self.consumer), Value::Text(&ordering_key));
            let mut lease = self.pool.take().await?;
            let sql = &mut lease.connection;
            let dialect = sql.dialect();
            begin_read_committed(sql).await?;
            let blocked = sql
                .query(tables::LOCK.text(dialect), &[consumer, key_value])
                .await?;
            if blocked.is_empty() {
                let values = [
                    consumer,
                    key_value,
                    Value::Integer(reason.attempts.into()),
                    Value::Text(error),
                    Value::Integer(micros_after(Duration::ZERO)),
                    Value::Integer(reason.due()),
                ];
                sql.execute(tables::BLOCK.text(dialect), &values).await?;
            }
            self.add(sql, &ordering_key, delivered).await?;
            sql.commit().await?;
            lease.release();
            Ok(())
        })
        .await
    }

    /// Queues a message under a key whose row is locked, unless an earlier delivery of the message is already
    /// queued.
    async fn add(
        &self,
        sql: &mut D::Connection,
        ordering_key: &str,
        delivered: &MessageResult,
    ) -> Result<(), BoxError> {
        let dialect = sql.dialect();
        let mark = match delivered {
            Ok(message) if self.inbox.is_late(&message.id) => late_mark(message),
            _ => mark(delivered),
        };
        let identity = [
            Value::Text(&self.consumer),
            Value::Text(ordering_key),
            Value::Text(&mark),
        ];
        let found = sql.query(tables::FIND_MESSAGE.text(dialect), &identity).await?;
        if found.is_empty() {
            let columns = MessageColumns::of(delivered);
            let values = [&identity[..], &columns.values()[..]].concat();
            sql.execute(tables::ADD.text(dialect), &values).await?;
        } else {
            // On MariaDB the row of the earlier delivery may be visible before it is durable. Because of this
            // write, the commit of the current transaction returns only when that row is durable, too.
            sql.execute(tables::TOUCH.text(dialect), &identity[..2]).await?;
        }
        Ok(())
    }

    /// Claims keys whose first message is due.
    pub(crate) async fn claim(&self, limit: usize) -> Result<Vec<Claim>, BoxError> {
        with_default_timeout(async {
            let mut lease = self.pool.take().await?;
            let sql = &mut lease.connection;
            let query = tables::DUE.text(sql.dialect());
            let limit = i64::try_from(limit).unwrap_or(i64::MAX);
            let values = [
                Value::Text(&self.consumer),
                Value::Integer(micros_after(Duration::ZERO)),
                Value::Integer(limit),
            ];
            let mut claims = Vec::new();
            for row in sql.query(query, &values).await? {
                let mut claim = Claim {
                    ordering_key: row.text(0).unwrap_or_default(),
                    due: row.integer(1),
                    attempts: u32::try_from(row.integer(2)).unwrap_or(u32::MAX),
                };
                if self.extend_claim(sql, &mut claim, LEASE).await? {
                    claims.push(claim);
                }
            }
            lease.release();
            Ok(claims)
        })
        .await
    }

    /// Sets a claim to expire after `lease_time`. False if another process or an operator has taken it.
    pub(crate) async fn renew(&self, claim: &mut Claim, lease_time: Duration) -> Result<bool, BoxError> {
        with_default_timeout(async {
            let mut lease = self.pool.take().await?;
            let is_renewed = self
                .extend_claim(&mut lease.connection, claim, lease_time)
                .await?;
            lease.release();
            Ok(is_renewed)
        })
        .await
    }

    async fn extend_claim(
        &self,
        sql: &mut D::Connection,
        claim: &mut Claim,
        lease_time: Duration,
    ) -> Result<bool, BoxError> {
        let due = micros_after(lease_time);
        let values = [
            Value::Integer(due),
            Value::Text(&self.consumer),
            Value::Text(&claim.ordering_key),
            Value::Integer(claim.due),
        ];
        let changed = sql.execute(tables::CLAIM.text(sql.dialect()), &values).await?;
        claim.due = due;
        Ok(changed == 1)
    }

    /// The first message of a claimed key, with its number.
    pub(crate) async fn first(&self, claim: &Claim) -> Result<Option<(i64, MessageResult)>, BoxError> {
        let key = [Value::Text(&self.consumer), Value::Text(&claim.ordering_key)];
        let rows = self.pool.query(&tables::READ_FIRST, &key).await?;
        Ok(rows.first().map(read))
    }

    /// Whether the first message of a key arrived late, and no operator has asked for its retry.
    pub(crate) async fn is_unreported_late(&self, number: i64, message: &Message) -> Result<bool, BoxError> {
        if !self.inbox.is_late(&message.id) {
            return Ok(false);
        }
        let mark = late_mark(message);
        let values = [Value::Integer(number), Value::Text(&mark)];
        Ok(!self.pool.query(&FIND_UNREPORTED_LATE, &values).await?.is_empty())
    }

    /// Removes the first message of a claimed key after its effects are committed. Returns whether this
    /// process continues with the next one.
    pub(crate) async fn finish(
        &self,
        claim: &mut Claim,
        number: i64,
        stored: &MessageResult,
    ) -> Result<bool, BoxError> {
        let identity = match stored {
            Ok(message) => [&*message.id, &*message.source],
            Err(unreadable) => [&*unreadable.id, ""],
        };
        with_default_timeout(async {
            let mut lease = self.pool.take().await?;
            let next = micros_after(LEASE);
            let claimed_until = claim.due;
            // If another process has taken the claim, it may have postponed the message that has just
            // succeeded here. That backoff must not apply to the next message.
            let due = |due: i64| {
                if due == claimed_until {
                    next
                } else {
                    micros_after(Duration::ZERO)
                }
            };
            let key = (self.consumer.as_str(), claim.ordering_key.as_str());
            let sql = &mut lease.connection;
            begin_read_committed(sql).await?;
            // Verifies the stored id, because a promoted standby that lacks this message may have reused its
            // number for another message.
            let stored = sql
                .query(tables::READ_ID.text(sql.dialect()), &[Value::Integer(number)])
                .await?;
            let is_same = |row: &Row| [row.text(0).as_deref(), row.text(1).as_deref()] == identity.map(Some);
            if !stored.first().is_some_and(is_same) {
                self.extend_claim(sql, claim, Duration::ZERO).await?;
                sql.commit().await?;
                lease.release();
                return Ok(false);
            }
            let left = remove(sql, key, number, due).await?;
            lease.release();
            claim.due = next;
            claim.attempts = 0;
            Ok(left == Some(next))
        })
        .await
    }

    /// Releases a claimed key after a failed attempt.
    pub(crate) async fn postpone(&self, claim: &Claim, reason: &Reason<'_>) -> Result<(), BoxError> {
        let error = excerpt(reason.error);
        match self.postpone_with_error(claim, reason, &error).await {
            Err(refusal) if is_untranslatable(&*refusal) => {
                self.postpone_with_error(claim, reason, &escape(&error)).await
            }
            stored => stored,
        }
    }

    async fn postpone_with_error(
        &self,
        claim: &Claim,
        reason: &Reason<'_>,
        error: &str,
    ) -> Result<(), BoxError> {
        let values = [
            Value::Integer(reason.due()),
            Value::Integer(reason.attempts.into()),
            Value::Text(error),
            Value::Text(&self.consumer),
            Value::Text(&claim.ordering_key),
            Value::Integer(claim.due),
        ];
        self.pool.execute(&tables::POSTPONE, &values).await?;
        Ok(())
    }
}

/// Removes a message of a key, and commits the caller's transaction. If the message was the first one, `due`
/// maps the key's current due time to the due time of the next message. Returns the key's due time, or None
/// if the key is free.
pub(super) async fn remove(
    sql: &mut impl Connection,
    (consumer, ordering_key): (&str, &str),
    number: i64,
    due: impl FnOnce(i64) -> i64 + Send,
) -> Result<Option<i64>, BoxError> {
    let dialect = sql.dialect();
    let key = [Value::Text(consumer), Value::Text(ordering_key)];
    let locked = sql.query(tables::LOCK.text(dialect), &key).await?;
    let Some(mut next) = locked.first().map(|row| row.integer(0)) else {
        sql.commit().await?;
        return Ok(None);
    };
    let first = sql.query(tables::FIRST.text(dialect), &key).await?;
    let was_first = first.first().is_some_and(|row| row.integer(0) == number);
    let values = [key[0], key[1], Value::Integer(number)];
    sql.execute(tables::REMOVE.text(dialect), &values).await?;
    let is_free = sql.query(tables::FIRST.text(dialect), &key).await?.is_empty();
    if is_free {
        sql.execute(tables::UNBLOCK.text(dialect), &key).await?;
    } else if was_first {
        next = due(next);
        let now = Value::Integer(micros_after(Duration::ZERO));
        let values = [now, Value::Integer(next), key[0], key[1]];
        sql.execute(tables::ADVANCE.text(dialect), &values).await?;
    }
    sql.commit().await?;
    Ok((!is_free).then_some(next))
}

/// An error in ASCII, for a database whose encoding lacks one of its characters.
fn escape(error: &str) -> String {
    let escape = |character: char| match character.is_ascii() {
        true => character.to_string(),
        false => character.escape_unicode().to_string(),
    };
    error.chars().map(escape).collect()
}

/// The current time plus this duration.
pub(super) fn micros_after(duration: Duration) -> i64 {
    to_micros(SystemTime::now() + duration)
}

/// Each call uses a connection for a few statements only, so a few connections are enough.
const CONNECTIONS: usize = 4;

/// The connections for dead letters and clean-ups. Checks no table, because an operator's role may have fewer
/// privileges than a consumer's.
pub(crate) fn connections<D: Database>(database: D) -> DatabasePool<D> {
    checked_connections(database, &[])
}

/// Connections that work only once these tables have passed their check.
fn checked_connections<D: Database>(database: D, tables: &'static [&'static Schema]) -> DatabasePool<D> {
    DatabasePool::read_committed(database, CONNECTIONS, tables)
}
