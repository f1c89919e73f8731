//! Keys and responses in MariaDB. A request locks its key by inserting a row, which stays uncommitted while the handler runs.
//!
//! Keys are inserted in random order, so their rows are kept short. Responses are clustered by request time, so inserts append and the
//! clean-up deletes from the other end. The request time comes from the service's clock: clock skew may delay the deletion of a response,
//! but never hastens it.
//!
//! After a deadlock the server has rolled back the transaction and released the key, but the handler may continue. The layer detects this
//! with a savepoint, which vanishes when its transaction ends. The statement that ends a transaction also sets the next savepoint, to save
//! a round trip.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use unanimo_core::error_chain;
use unanimo_messages::border::to_micros;
use unanimo_messages::{BoxError, Connection, Sql, Value};

use super::{DELETE_BATCH, KeyState, halves};
use crate::identity::{Identity, KeyId};

/// Disables autocommit, which would commit the statements that a handler runs after the server has rolled back. Also rules out dirty reads:
/// a duplicate request would see the uncommitted key, and conclude that its response is lost.
pub(super) const SESSION: &str =
    "set autocommit = 0, tx_isolation = replace(@@tx_isolation, 'UNCOMMITTED', 'COMMITTED')";

/// Sets the idle transaction timeout, and the statement timeout unless the service sets its own.
const SET_TIMEOUTS: &str = "set idle_transaction_timeout = ?, \
     max_statement_time = if(@@max_statement_time = 0, ?, @@max_statement_time)";

/// The savepoint of the statements below. The server's error names it if it is missing.
const SAVEPOINT: &str = "unanimo_http_transaction_of_request";

/// Rolls back, and turns `autocommit` off again in case a handler has turned it on.
const ROLL_BACK: &str =
    "begin not atomic rollback; set autocommit = 0; savepoint unanimo_http_transaction_of_request; end";

/// Inserts the key, and thereby locks it. Returns an error immediately if another transaction holds the lock, and changes nothing if the
/// key is committed.
const CLAIM: &str = "set statement innodb_lock_wait_timeout = 0 for \
     insert ignore into unanimo_http_keys (id_high, id_low, received) values (?, ?, ?)";

/// A slower variant of [`CLAIM`] that changes nothing, instead of failing with error 1205, if another transaction holds the lock.
const TRY_CLAIM: &str = "begin not atomic \
     declare continue handler for 1205 begin end; \
     set statement innodb_lock_wait_timeout = 0 for \
     insert ignore into unanimo_http_keys (id_high, id_low, received) values (?, ?, ?); \
     end";

const READ: &str = "select response, received from unanimo_http_keys \
     left join unanimo_http_responses using (received, id_high, id_low) where id_high = ? and id_low = ?";

/// Ends the transaction of a duplicate request, and waits until the stored response is durable. The update and its commit are a
/// durability barrier, because a commit returns only when all earlier commits are durable. The rollback before them releases the shared
/// lock on the key's row; without it, concurrent retries would deadlock when they upgrade their locks.
const CONFIRM: &str = "begin not atomic \
     rollback; \
     update unanimo_http_keys set repetitions = repetitions + 1 where id_high = ? and id_low = ?; \
     commit; savepoint unanimo_http_transaction_of_request; \
     end";

/// Stores a response and commits, in one round trip. Returns an error if the transaction of the claim has ended.
const STORE: &str = "begin not atomic \
     release savepoint unanimo_http_transaction_of_request; \
     insert into unanimo_http_responses (response, id_high, id_low, received) values (?, ?, ?, ?); \
     commit; savepoint unanimo_http_transaction_of_request; \
     end";

/// A slower variant of [`STORE`] that also works if the handler has committed the claim. Returns an error if the claim was rolled back.
const STORE_IF_CLAIMED: &str = "begin not atomic \
     insert into unanimo_http_responses (response, id_high, id_low, received) \
     select ?, id_high, id_low, received from unanimo_http_keys where id_high = ? and id_low = ? and received = ?; \
     if row_count() <> 1 then signal sqlstate '45000' set message_text = 'the transaction of the request was rolled back'; end if; \
     commit; set autocommit = 0; savepoint unanimo_http_transaction_of_request; \
     end";

/// Deletes a key that a handler has committed without a response.
const REMOVE_UNANSWERED: &str = "begin not atomic \
     rollback; \
     delete from unanimo_http_keys where id_high = ? and id_low = ? and received = ? and not exists (\
         select 1 from unanimo_http_responses where id_high = ? and id_low = ? and received = ?); \
     commit; savepoint unanimo_http_transaction_of_request; \
     end";

/// Deletes responses, with their keys, that have expired by both the service's and the server's clock. Runs in UTC, because MariaDB
/// subtracts intervals in local time, which is wrong by an hour across a change to or from daylight saving time.
static REMOVE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "set statement time_zone = '+00:00', sql_safe_updates = 0 for \
         delete response, claim from (\
             select received, id_high, id_low from unanimo_http_responses \
             where received <= ? and created < current_timestamp(6) - interval ? second order by received limit {DELETE_BATCH} \
             for update skip locked) old \
         straight_join unanimo_http_responses response \
             on (response.received, response.id_high, response.id_low) = (old.received, old.id_high, old.id_low) \
         left join unanimo_http_keys claim on (claim.id_high, claim.id_low, claim.received) = (old.id_high, old.id_low, old.received)"
    )
});

/// With the default isolation level the clean-up would lock the gaps between rows, and block new keys.
const READ_COMMITTED: &str = "set transaction isolation level read committed";

/// Sets the statement and idle timeouts of a new session, and creates its first savepoint.
pub(super) async fn set_timeouts(sql: &mut impl Connection, limit: Duration) -> Result<(), BoxError> {
    let seconds = Value::Integer(limit.as_secs_f64().ceil() as i64);
    sql.execute(SET_TIMEOUTS, &[seconds, seconds]).await?;
    roll_back(sql).await
}

/// Inserts the key if it is free. A key without a response is free again after `expiry` seconds.
pub(super) async fn claim(
    sql: &mut impl Connection,
    request: &Identity,
    expiry: i64,
) -> Result<KeyState, BoxError> {
    let [high, low] = halves(&request.id);
    let claim = [high, low, Value::Integer(request.received)];
    loop {
        // Uses a second statement to learn whether another transaction holds the key, because the error's type depends on the driver.
        if execute_with_fallback(sql, CLAIM, TRY_CLAIM, &claim).await? == 1 {
            return Ok(KeyState::Acquired);
        }
        let Some(row) = sql.query(READ, &[high, low]).await?.pop() else {
            return Ok(KeyState::Held);
        };
        match (row.bytes(0), row.integer(1)) {
            (Some(record), _) => return Ok(KeyState::Answered(record)),
            (None, received) if received > expiry_cutoff(expiry) => return Ok(KeyState::Unanswered),
            // Deletes the expired key here, because the clean-up finds only keys that have a response.
            (None, received) => {
                let key = [high, low, Value::Integer(received)];
                sql.execute(REMOVE_UNANSWERED, &[key, key].concat()).await?
            }
        };
    }
}

/// Ends the transaction of a duplicate request. A response may be visible before it is durable. This waits for durability, because a crash
/// could otherwise undo a response that the client has received.
pub(super) async fn confirm(sql: &mut impl Connection, id: &KeyId) -> Result<(), BoxError> {
    sql.execute(CONFIRM, &halves(id)).await.map(drop)
}

/// Stores a record, and commits.
pub(super) async fn commit(
    sql: &mut impl Connection,
    request: &Identity,
    record: &[u8],
) -> Result<(), BoxError> {
    let [high, low] = halves(&request.id);
    let values = [Value::Bytes(record), high, low, Value::Integer(request.received)];
    match sql.execute(STORE, &values).await {
        // Matches the text, because the error's type depends on the driver.
        Err(error) if error_chain(&*error).contains(SAVEPOINT) => {
            sql.execute(STORE_IF_CLAIMED, &values).await?
        }
        // Any other error may come from a result that the handler has left unread, so its work may be incomplete.
        stored => stored?,
    };
    Ok(())
}

/// Runs `fallback` if `statement` fails. Reports both errors, because either may be the cause: the first may be an expected one, and the
/// second may only report that the connection is closed.
async fn execute_with_fallback(
    sql: &mut impl Sql,
    statement: &'static str,
    fallback: &'static str,
    values: &[Value<'_>],
) -> Result<u64, BoxError> {
    let first = match sql.execute(statement, values).await {
        Ok(rows) => return Ok(rows),
        Err(error) => error,
    };
    sql.execute(fallback, values).await.map_err(|second| {
        let (first, second) = (error_chain(&*first), error_chain(&*second));
        format!("{first}; the fallback statement also failed: {second}").into()
    })
}

pub(super) async fn roll_back(sql: &mut impl Connection) -> Result<(), BoxError> {
    sql.execute(ROLL_BACK, &[]).await.map(drop)
}

/// Deletes up to [`DELETE_BATCH`] responses that are older than this many seconds, and returns their number.
pub(super) async fn remove_old(sql: &mut impl Connection, seconds: i64) -> Result<u64, BoxError> {
    // The isolation level cannot be set within a transaction.
    sql.execute("rollback", &[]).await?;
    sql.execute(READ_COMMITTED, &[]).await?;
    sql.begin().await?;
    let values = [expiry_cutoff(seconds), seconds].map(Value::Integer);
    let rows = sql.execute(&REMOVE, &values).await?;
    sql.commit().await?;
    roll_back(sql).await?;
    // Each response has a row in both tables.
    Ok(rows.div_ceil(2))
}

/// The cutoff for request times: now minus this many seconds.
fn expiry_cutoff(seconds: i64) -> i64 {
    to_micros(SystemTime::now()).saturating_sub(seconds.saturating_mul(1_000_000))
}

#[cfg(test)]
mod tests {
    use unanimo_messages::Dialect;

    use super::*;

    struct FailingSql;

    impl Sql for FailingSql {
        fn dialect(&self) -> Dialect {
            Dialect::MariaDb
        }

        async fn execute(&mut self, statement: &'static str, _: &[Value<'_>]) -> Result<u64, BoxError> {
            Err(format!("cannot {statement}").into())
        }
    }

    #[tokio::test]
    async fn a_failed_fallback_reports_both_errors() {
        let failed = execute_with_fallback(&mut FailingSql, "lock", "insert", &[]).await;
        let expected = "cannot lock; the fallback statement also failed: cannot insert";
        assert_eq!(failed.unwrap_err().to_string(), expected);
    }
}
