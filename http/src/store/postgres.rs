//! Keys and responses in PostgreSQL. A request claims its idempotency key with an advisory lock. Even if the
//! lock is lost, the table's primary key refuses a second response.

use std::sync::LazyLock;

use unanimo_messages::{BoxError, Connection, Value};
use unanimo_sql::loan::{Isolation, Loan};

use super::{DELETE_BATCH, KeyState, halves};
use crate::identity::KeyId;

/// Takes the key's lock, and returns a row if the lock was free.
const LOCK: &str =
    "select where pg_try_advisory_xact_lock($1 # 'unanimo_http_responses'::regclass::oid::bigint)";

/// Checks whether the key has a response. This is a separate statement, run after taking the lock, so that
/// its snapshot includes the commit of the lock's previous owner.
const FIND: &str = "select from unanimo_http_responses where id_high = $1 and id_low = $2";

const READ: &str = "select response from unanimo_http_responses where id_high = $1 and id_low = $2";

/// A durability barrier: the row lock is written to the WAL, so this transaction's commit waits for all
/// earlier commits. The lock is shared, so duplicate requests do not wait for each other.
const CONFIRM: &str = "select from unanimo_http_responses where id_high = $1 and id_low = $2 for key share";

/// Stores a response. Fails if the key has one.
const STORE: &str = "insert into unanimo_http_responses (id_high, id_low, response) values ($1, $2, $3)";

/// Deletes by the primary key. In a partitioned table several rows have the same `ctid`, so a deletion by
/// `ctid` would wait for rows that another process has locked.
static REMOVE: LazyLock<String> = LazyLock::new(|| {
    format!(
        "with expired as materialized (select id_high, id_low from unanimo_http_responses \
         where created < now() - $1 * interval '1 second' order by created limit {DELETE_BATCH} for update skip locked) \
         delete from unanimo_http_responses where (id_high, id_low) in (table expired)"
    )
});

/// Begins a transaction, and locks the key if it is free.
pub(super) async fn claim(loan: &mut Loan<impl Connection>, id: &KeyId) -> Result<KeyState, BoxError> {
    let key = halves(id);
    let [locked, found] = loan
        .start(Isolation::Default, &[(LOCK, &key[..1]), (FIND, &key)])
        .await?[..]
    else {
        return Err("`begin_with` did not return one row count per statement".into());
    };
    // The clean-up may delete the response between `FIND` and `READ`.
    if found > 0
        && let Some(record) = loan
            .connection()
            .query(READ, &key)
            .await?
            .first()
            .and_then(|row| row.bytes(0))
    {
        return Ok(KeyState::Answered(record));
    }
    Ok(if locked > 0 {
        KeyState::Acquired
    } else {
        KeyState::Locked
    })
}

/// Ends the transaction of a duplicate request. Waits for the synchronous standbys, because a commit whose
/// wait was interrupted is visible although a failover would lose it.
pub(super) async fn confirm(loan: Loan<impl Connection>, id: &KeyId) -> Result<(), BoxError> {
    loan.commit_with(CONFIRM, &halves(id)).await
}

/// Stores a record, and commits.
pub(super) async fn commit(loan: Loan<impl Connection>, id: &KeyId, record: &[u8]) -> Result<(), BoxError> {
    let [high, low] = halves(id);
    let values = [high, low, Value::Bytes(record)];
    loan.commit_with(STORE, &values).await
}

/// Deletes up to [`DELETE_BATCH`] responses that are older than this many seconds, and returns their number.
pub(super) async fn remove_old(loan: &mut Loan<impl Connection>, seconds: i64) -> Result<u64, BoxError> {
    loan.connection()
        .execute(&REMOVE, &[Value::Integer(seconds)])
        .await
}
