//! Keys and responses in PostgreSQL. A request claims its idempotency key with an advisory lock. Even if the lock is lost, the table's
//! primary key refuses a second response.

use std::sync::LazyLock;
use std::time::Duration;

use unanimo_messages::{BoxError, Connection, Value};

use super::{DELETE_BATCH, KeyState, halves};
use crate::identity::KeyId;

/// A `select` that applies the layer's settings. `$limit` is the parameter with the timeout, and `$is_local` restricts the settings to the
/// transaction. Also replaces `synchronous_commit = off`, because a crash must not undo a response that the client has received.
macro_rules! select_limits {
    ($limit:literal, $is_local:literal) => {
        concat!(
            "select set_config('idle_in_transaction_session_timeout', ", $limit, ", ", $is_local, "), ",
            "set_config('statement_timeout', case current_setting('statement_timeout') when '0' then ", $limit,
            " else current_setting('statement_timeout') end, ", $is_local, "), ",
            "case current_setting('synchronous_commit') when 'off' then set_config('synchronous_commit', 'on', ", $is_local, ") end "
        )
    };
}

/// Applies the settings to a session.
const SET_TIMEOUTS: &str = select_limits!("$1", false);

/// The condition that takes the key's lock. Fails on a read-only server, which refuses the `set_config`. The error closes the connection,
/// which after a switchover would otherwise keep reading the stale responses of the old primary.
macro_rules! where_locked {
    () => {
        "where case current_setting('transaction_read_only') when 'on' then set_config('transaction_read_only', 'off', true) is null \
         else pg_try_advisory_xact_lock($1 # 'unanimo_http_responses'::regclass::oid::bigint) end"
    };
}

/// Takes the key's lock, and returns a row if the lock was free.
const LOCK: &str = concat!("select ", where_locked!());

/// Takes the key's lock in a session that a pooler shares, and applies the settings of [`SET_TIMEOUTS`] to this transaction only.
const LIMITED_LOCK: &str = concat!(select_limits!("$2", true), where_locked!());

/// Checks whether the key has a response. This is a separate statement, run after taking the lock, so that its snapshot includes the commit
/// of the lock's previous owner.
const FIND: &str = "select from unanimo_http_responses where id_high = $1 and id_low = $2";

const READ: &str = "select response from unanimo_http_responses where id_high = $1 and id_low = $2";

/// A durability barrier: the row lock is written to the WAL, so this transaction's commit waits for all earlier commits. The lock is
/// shared, so duplicate requests do not wait for each other.
const CONFIRM: &str = "select from unanimo_http_responses where id_high = $1 and id_low = $2 for key share";

/// Stores a response. Fails if the key has one.
const STORE: &str = "insert into unanimo_http_responses (id_high, id_low, response) values ($1, $2, $3)";

/// Deletes by the primary key. In a partitioned table several rows have the same `ctid`, so a deletion by `ctid` would wait for rows that
/// another process has locked.
static REMOVE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "with expired as materialized (select id_high, id_low from unanimo_http_responses \
         where created < now() - $1 * interval '1 second' order by created limit {DELETE_BATCH} for update skip locked) \
         delete from unanimo_http_responses where (id_high, id_low) in (table expired)"
    )
});

/// Sets the timeouts of a new session. Behind a pooler, where clients share sessions, each claim sets them for its transaction.
pub(super) async fn set_timeouts(sql: &mut impl Connection, limit: Duration) -> Result<(), BoxError> {
    if sql.owns_session() {
        let limit = limit.as_millis().to_string();
        sql.execute(SET_TIMEOUTS, &[Value::Text(&limit)]).await?;
    }
    Ok(())
}

/// Begins a transaction, and locks the key if it is free.
pub(super) async fn claim(
    sql: &mut impl Connection,
    id: &KeyId,
    limit: Duration,
) -> Result<KeyState, BoxError> {
    let key @ [lock, _] = halves(id);
    let limit = (!sql.owns_session()).then(|| limit.as_millis().to_string());
    let lock = match &limit {
        None => (LOCK, &[lock][..]),
        Some(limit) => (LIMITED_LOCK, &[lock, Value::Text(limit)][..]),
    };
    // Makes a handler's `begin` open a savepoint. Repeated for each request, because a failed `begin` in an earlier handler may have
    // disabled the nesting.
    sql.nest_transactions().await?;
    let [locked, found] = sql.begin_with(&[lock, (FIND, &key[..])]).await?[..] else {
        return Err("`begin_with` did not return one row count per statement".into());
    };
    // The clean-up may delete the response between `FIND` and `READ`.
    if found > 0
        && let Some(record) = sql.query(READ, &key).await?.first().and_then(|row| row.bytes(0))
    {
        return Ok(KeyState::Answered(record));
    }
    Ok(if locked > 0 {
        KeyState::Acquired
    } else {
        KeyState::Held
    })
}

/// Ends the transaction of a duplicate request. Waits for the synchronous standbys, because a commit whose wait was interrupted is visible
/// although a failover would lose it.
pub(super) async fn confirm(sql: &mut impl Connection, id: &KeyId) -> Result<(), BoxError> {
    sql.commit_with(CONFIRM, &halves(id)).await
}

/// Stores a record, and commits.
pub(super) async fn commit(sql: &mut impl Connection, id: &KeyId, record: &[u8]) -> Result<(), BoxError> {
    let [high, low] = halves(id);
    let values = [high, low, Value::Bytes(record)];
    sql.commit_with(STORE, &values).await
}

pub(super) async fn roll_back(sql: &mut impl Connection) -> Result<(), BoxError> {
    sql.rollback().await
}

/// Deletes up to [`DELETE_BATCH`] responses that are older than this many seconds, and returns their number.
pub(super) async fn remove_old(sql: &mut impl Connection, seconds: i64) -> Result<u64, BoxError> {
    sql.begin().await?;
    // At a higher isolation level, concurrent clean-ups would abort each other.
    sql.execute("set transaction isolation level read committed", &[])
        .await?;
    // A shared session has no timeouts of its own, so an unresponsive process would keep the rows locked.
    sql.execute("set local idle_in_transaction_session_timeout = '30s'", &[])
        .await?;
    let removed = sql.execute(&REMOVE, &[Value::Integer(seconds)]).await?;
    sql.commit().await?;
    Ok(removed)
}
