//! Writes a message, under the lock of its key.
//!
//! The relay sends the messages of a key by their positions. A sender locks the key before it draws a
//! position, and keeps the lock until its transaction ends, so that is the order of the commits. The lock is
//! that of the key's row in `unanimo_outbox_keys`: a transaction may have any number of row locks, and a
//! prepared one keeps them across a restart of the server. The row means nothing while it is unlocked, so
//! senders insert it when they need it, and the relay deletes it.

use sha2::{Digest as _, Sha256};
use thiserror::Error;
use unanimo_sql::{BoxError, Dialect, Sql, Value};
use unanimo_values::error_chain;
use uuid::Uuid;

use super::{EventWithHeaders, SendError};

/// `where false` locks an existing row without writing a new version of it, so a hot key leaves no dead rows.
/// PostgreSQL evaluates the outer condition, and with it the lock, before the columns and their defaults,
/// such as the position.
///
/// Also overrides `synchronous_commit = off`, with which the relay could send a message whose transaction a
/// crash then undoes.
macro_rules! postgres {
    ($columns:literal, $values:literal) => {
        concat!(
            "with locked as (insert into unanimo_outbox_keys (hash) values ($1::bigint) \
             on conflict (hash) do update set hash = excluded.hash where false returning 1) \
             insert into unanimo_outbox (transaction, id, aggregatetype, aggregateid, type, payload, trace_parent",
            $columns,
            ") select nullif(current_setting('unanimo.transaction', true), '')::uuid, \
             $2::text::uuid, $3::text, $4::text, $5::text, $6::bytea, $7::text",
            $values,
            " where (select count(*) from locked) is not null \
             and set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true) is not null"
        )
    };
}

/// Changes the key's row, because a prepared XA branch may lose the locks of rows that it has only read.
///
/// If the transaction that has inserted this row rolls back, InnoDB gives those who wait for it a lock on the
/// gap that it leaves, which would block the inserts of other keys. So each sender first inserts two rows of
/// its own, which confine that gap to its key.
///
/// Also saves the value for [`MARIADB_RESTORE`].
const MARIADB_LOCK: &str = "insert into unanimo_outbox_keys (hash, fence) \
     values (?, ?), (?, ?), (?, 0 * (@unanimo_insert_id := last_insert_id())) on duplicate key update turns = turns + 1";

/// The message's position has replaced the id of the row that the service has inserted last.
const MARIADB_RESTORE: &str = "do last_insert_id(@unanimo_insert_id)";

/// Tells the relay which gaps between positions may still get a row. If `innodb_autoinc_lock_mode` is below
/// 2, `insert … select` makes the server insert the rows in the order of their positions. Otherwise the relay
/// probes the shared lock on the slot, for which senders do not wait for each other.
macro_rules! mariadb {
    ($columns:literal, $values:literal) => {
        concat!(
            "insert into unanimo_outbox (transaction, id, aggregatetype, aggregateid, type, payload, trace_parent",
            $columns,
            ") select ?, ?, ?, ?, ?, ?, ?",
            $values,
            " from unanimo_outbox_turns where slot = crc32(concat(?, ' ', ?)) & 4095 lock in share mode"
        )
    };
}

/// The statement for a message. Only one with headers names their columns, whose migration may be deferred.
fn statement(dialect: Dialect, has_headers: bool) -> &'static str {
    match (dialect, has_headers) {
        (Dialect::Postgres, false) => postgres!("", ""),
        (Dialect::Postgres, true) => postgres!(", content_type, headers", ", $8::text, $9::text"),
        (Dialect::MariaDb, false) => mariadb!("", ""),
        (Dialect::MariaDb, true) => mariadb!(", content_type, headers", ", ?, ?"),
    }
}

#[derive(Debug, Error)]
#[error(
    "the table unanimo_outbox has no columns for a content type and headers yet: the relay adds them once no transaction uses the table, \
     or logs the SQL for its owner"
)]
struct MissingColumns(#[source] BoxError);

/// Writes a checked event.
pub(super) async fn insert(
    sql: &mut impl Sql,
    topic: &str,
    trace_parent: Option<&str>,
    message: &EventWithHeaders<'_>,
) -> Result<(), SendError> {
    let (id, dialect, event) = (Uuid::now_v7(), sql.dialect(), message.event);
    let (id_text, transaction) = (id.to_string(), sql.transaction_id());
    let hash = Value::Integer(hash(topic, event.key));
    let (topic, key) = (Value::Text(topic), Value::Text(event.key));
    let headers = (!message.headers.is_empty()).then(|| serde_json::json!(message.headers).to_string());
    let has_headers = message.content_type.is_some() || headers.is_some();

    let mut values = vec![
        match dialect {
            Dialect::Postgres => hash,
            Dialect::MariaDb => Value::OptionalText(transaction.as_deref()),
        },
        Value::Text(&id_text),
        topic,
        key,
        Value::Text(event.kind),
        Value::Bytes(event.payload),
        Value::OptionalText(trace_parent),
    ];
    if has_headers {
        values.push(Value::OptionalText(message.content_type.as_deref()));
        values.push(Value::OptionalText(headers.as_deref()));
    }
    if dialect == Dialect::MariaDb {
        // The random half of the id, which is never 0.
        let fence = (id.as_u64_pair().1 >> 1).cast_signed();
        let rows = [hash, Value::Integer(-fence), hash, Value::Integer(fence), hash];
        sql.execute(MARIADB_LOCK, &rows).await?;
        values.extend([topic, key]);
    }
    match sql.execute(statement(dialect, has_headers), &values).await {
        Ok(0) if dialect == Dialect::MariaDb => Err(SendError::NoSlots),
        Ok(_) if dialect == Dialect::MariaDb => Ok(sql.execute(MARIADB_RESTORE, &[]).await.map(drop)?),
        Ok(_) => Ok(()),
        // Each driver has its own type for the error's code, but the server names the first unknown column in
        // any language.
        Err(error) if has_headers && error_chain(&*error).contains("content_type") => {
            Err(SendError::Database(MissingColumns(error).into()))
        }
        Err(error) => Err(error.into()),
    }
}

/// Names the lock of a key, so it is the same in every release. The separator occurs in no topic.
fn hash(topic: &str, key: &str) -> i64 {
    let digest = Sha256::new()
        .chain_update(topic)
        .chain_update("\n")
        .chain_update(key)
        .finalize();
    i64::from_be_bytes(std::array::from_fn(|index| digest[index]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_of_a_key_is_the_beginning_of_its_sha_256() {
        assert_eq!(hash("orders", "a").cast_unsigned(), 0x2b7e_cbf8_478e_39ce);
    }
}
