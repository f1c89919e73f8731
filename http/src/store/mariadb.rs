//! Keys and responses in MariaDB and MySQL. A request locks its key by inserting a row, which stays
//! uncommitted while the handler runs.
//!
//! Keys are inserted in random order, so their rows are kept short. Responses are clustered by request time,
//! so inserts append and the clean-up deletes from the other end. The request time comes from the service's
//! clock: clock skew may delay the deletion of a response, but never hastens it.

use std::sync::LazyLock;

use unanimo_messages::{BoxError, Connection, Value};
use unanimo_sql::loan::{Isolation, Loan};
use unanimo_values::error_chain;

use super::{DELETE_BATCH, KeyState, halves};
use crate::identity::{Identity, KeyId, unix_micros};

/// Makes [`CLAIM`] fail if another transaction has locked the key: at once on MariaDB, and after MySQL's
/// shortest wait of a second.
const SHORTEN_WAIT: &str =
    "set @unanimo_wait = @@innodb_lock_wait_timeout, innodb_lock_wait_timeout = /*M! 0 */ /*!80000 1 */";
const RESTORE_WAIT: &str = "set innodb_lock_wait_timeout = @unanimo_wait, @unanimo_wait = null";

/// The server's codes for a lock timeout and a deadlock. Several inserts that wait for one key deadlock when
/// the transaction with the lock rolls back.
const LOCK_ERRORS: [&str; 2] = ["1205", "1213"];

/// Inserts the key, and thereby locks it. Changes nothing if the key is committed.
const CLAIM: &str = "insert ignore into unanimo_http_keys (id_high, id_low, received) values (?, ?, ?)";

const READ: &str = "select response, received from unanimo_http_keys \
     left join unanimo_http_responses using (received, id_high, id_low) where id_high = ? and id_low = ?";

/// A durability barrier: the commit of a change returns only when all earlier commits are durable.
const CONFIRM: &str =
    "update unanimo_http_keys set repetitions = repetitions + 1 where id_high = ? and id_low = ?";

const STORE: &str =
    "insert into unanimo_http_responses (response, id_high, id_low, received) values (?, ?, ?, ?)";

/// Deletes a key that a handler has committed without a response.
const REMOVE_UNANSWERED: &str = "delete from unanimo_http_keys where id_high = ? and id_low = ? and received = ? and not exists (\
     select 1 from unanimo_http_responses where id_high = ? and id_low = ? and received = ?)";

/// The clean-up runs in UTC, because the server subtracts intervals in local time, which is wrong by an hour
/// across a change to or from daylight saving time.
const CLEAN_UP_SETTINGS: &str = "set time_zone = '+00:00', sql_safe_updates = 0";

/// Deletes responses, with their keys, that have expired by both the service's and the server's clock.
static REMOVE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "delete response, claim from (\
             select received, id_high, id_low from unanimo_http_responses \
             where received <= ? and created < current_timestamp(6) - interval ? second order by received limit {DELETE_BATCH} \
             for update skip locked) old \
         straight_join unanimo_http_responses response \
             on (response.received, response.id_high, response.id_low) = (old.received, old.id_high, old.id_low) \
         left join unanimo_http_keys claim on (claim.id_high, claim.id_low, claim.received) = (old.id_high, old.id_low, old.received)"
    )
});

/// Begins a transaction, and inserts the key if it is free. A key without a response expires after `expiry`
/// seconds.
pub(super) async fn claim(
    loan: &mut Loan<impl Connection>,
    request: &Identity,
    expiry: i64,
) -> Result<KeyState, BoxError> {
    let [high, low] = halves(&request.id);
    loan.start(Isolation::Default, &[(SHORTEN_WAIT, &[])]).await?;
    let sql = loan.connection();
    let claimed = sql
        .execute(CLAIM, &[high, low, Value::Integer(request.received)])
        .await;
    let restored = sql.execute_all(&[(RESTORE_WAIT, &[])]).await;
    match claimed {
        Ok(1) => return restored.map(|()| KeyState::Acquired),
        Ok(_) => restored?,
        Err(error) if is_locked(&error) => return restored.map(|()| KeyState::Locked),
        Err(error) => return Err(error),
    }
    let Some(row) = sql.query(READ, &[high, low]).await?.pop() else {
        return Ok(KeyState::Locked);
    };
    Ok(match (row.bytes(0), row.integer(1)) {
        (Some(record), _) => KeyState::Answered(record),
        (None, received) if received > expiry_cutoff(expiry) => KeyState::Unanswered,
        (None, received) => KeyState::Expired { received },
    })
}

/// Looks for the code in the text, because the type of the error depends on the driver.
fn is_locked(error: &BoxError) -> bool {
    let text = error_chain(&**error);
    text.split(|character: char| !character.is_ascii_digit())
        .any(|number| LOCK_ERRORS.contains(&number))
}

/// Ends the transaction of a duplicate request. A response may be visible before it is durable. This waits
/// for durability, because a crash could otherwise undo a response that the client has received.
pub(super) async fn confirm(mut loan: Loan<impl Connection>, id: &KeyId) -> Result<(), BoxError> {
    // Releases the shared lock on the key's row: concurrent retries would deadlock when they upgrade their
    // locks.
    loan.restart().await?;
    loan.commit_with(CONFIRM, &halves(id)).await
}

/// Deletes an expired key. The clean-up finds only keys that have a response.
pub(super) async fn remove_unanswered(
    mut loan: Loan<impl Connection>,
    id: &KeyId,
    received: i64,
) -> Result<(), BoxError> {
    let [high, low] = halves(id);
    let key = [high, low, Value::Integer(received)];
    loan.restart().await?;
    loan.commit_with(REMOVE_UNANSWERED, &[key, key].concat()).await
}

/// Stores a record, and commits.
pub(super) async fn commit(
    loan: Loan<impl Connection>,
    request: &Identity,
    record: &[u8],
) -> Result<(), BoxError> {
    let [high, low] = halves(&request.id);
    let values = [Value::Bytes(record), high, low, Value::Integer(request.received)];
    loan.commit_with(STORE, &values).await
}

/// Deletes up to [`DELETE_BATCH`] responses that are older than this many seconds, and returns their number.
pub(super) async fn remove_old(loan: &mut Loan<impl Connection>, seconds: i64) -> Result<u64, BoxError> {
    // Borrows the connection like a handler, so that its session is reset.
    let sql = loan.lend();
    sql.execute(CLEAN_UP_SETTINGS, &[]).await?;
    let values = [expiry_cutoff(seconds), seconds].map(Value::Integer);
    // Each response has a row in both tables.
    Ok(sql.execute(&REMOVE, &values).await?.div_ceil(2))
}

/// The cutoff for request times: now minus this many seconds.
fn expiry_cutoff(seconds: i64) -> i64 {
    unix_micros().saturating_sub(seconds.saturating_mul(1_000_000))
}
