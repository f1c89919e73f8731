//! A consumer's offsets in a partitioned log, such as a topic of Kafka, stored in the transactions of the effects.
//!
//! Each message adds a row with the range of offsets that it covers. A single row for each partition would allow only one transaction at a
//! time, and a branch in doubt would block the partition. A periodic checkpoint replaces the rows of acknowledged messages, and covers
//! messages without a row, such as dead letters. A consumer resumes at the first offset after the checkpoint that no row covers.

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::bounded;
use crate::consumer::Outage;
use crate::database::{Connection as _, Database};
use crate::pool::{Pool, in_time};
use crate::sql::{BoxError, Dialect, Sql, Value};
use crate::statement::Statement;

const POSTGRES: &str = "create table if not exists unanimo_inbox_offsets (
    consumer text collate \"C\" not null,
    log text collate \"C\" not null,
    next_offset bigint not null,
    from_offset bigint not null,
    primary key (consumer, log, next_offset)
)";

const MARIADB: &str = "create table if not exists unanimo_inbox_offsets (
    consumer varbinary(200) not null,
    log varbinary(200) not null,
    next_offset bigint not null,
    from_offset bigint not null,
    primary key (consumer, log, next_offset)
) engine = InnoDB";

const POSTGRES_ADD: &str = "insert into unanimo_inbox_offsets as known values ($1, $2, $3, $4) on conflict (consumer, log, next_offset) \
                            do update set from_offset = least(known.from_offset, excluded.from_offset)";

const MARIADB_ADD: &str = "insert into unanimo_inbox_offsets values (?, ?, ?, ?) \
                           on duplicate key update from_offset = least(from_offset, values(from_offset))";

/// Rows beyond the limit are left out. Their messages are delivered again, which the marks detect.
static READ: Statement = Statement::new(
    "select from_offset, next_offset from unanimo_inbox_offsets where consumer = $1 and log = $2 order by next_offset limit 10000",
);

static COMPACT: Statement =
    Statement::new("delete from unanimo_inbox_offsets where consumer = $1 and log = $2 and next_offset < $3");

/// The `from_offset` of a checkpoint, which covers all earlier offsets.
const CHECKPOINT: i64 = -1;

/// With MariaDB's default isolation level the compaction would lock gaps, into which handlers insert.
const READ_COMMITTED: &str = "set session transaction isolation level read committed";

/// The place of a delivery in a partition, which [`Inbox::once`](super::Inbox::once) stores with the message's effects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offset {
    /// Only this consumer's inbox stores the offset: a handler may mark the message in others, too.
    consumer: String,
    log: String,
    /// The offset after the previous message. Offsets have gaps, for example after a compaction of the log.
    from: i64,
    /// The offset after this message.
    next: i64,
}

/// The offsets of a consumer in its database, for a subscriber. See [`Inbox::offsets`](super::Inbox::offsets).
///
/// A `log` is any text that identifies one partition.
pub struct OffsetStore {
    consumer: Arc<str>,
    table: Box<dyn OffsetTable>,
    checkpoints: Outage,
}

/// Hides the type of the database from subscribers.
trait OffsetTable: Send + Sync {
    /// The ranges of offsets, in order.
    fn read<'a>(&'a self, key: [Value<'a>; 2]) -> BoxFuture<'a, Result<Vec<(i64, i64)>, BoxError>>;

    /// Stores a checkpoint, and deletes the rows before `below`.
    fn write<'a>(&'a self, checkpoint: &'a Offset, below: i64) -> BoxFuture<'a, Result<(), BoxError>>;
}

impl Offset {
    /// Adds the row of this offset within an SQL transaction, if the offset belongs to this consumer.
    pub(super) async fn store(&self, sql: &mut impl Sql, consumer: &str) -> Result<(), BoxError> {
        if self.consumer != consumer {
            return Ok(());
        }
        let add = match sql.dialect() {
            Dialect::Postgres => POSTGRES_ADD,
            Dialect::MariaDb => MARIADB_ADD,
        };
        let [consumer, log] = self.key();
        let values = [
            consumer,
            log,
            Value::Integer(self.next),
            Value::Integer(self.from),
        ];
        sql.execute(add, &values).await.map(drop)
    }

    fn key(&self) -> [Value<'_>; 2] {
        [Value::Text(&self.consumer), Value::Text(&self.log)]
    }
}

impl OffsetStore {
    pub(super) fn new(consumer: Arc<str>, database: impl Database) -> Self {
        Self {
            table: Box::new(Pool::new(database, 1, READ_COMMITTED)),
            checkpoints: Outage::new(
                &consumer,
                "cannot store a checkpoint of the offsets (consumer_tables); after a restart more messages are delivered again",
            ),
            consumer,
        }
    }

    /// The place of the message at `offset`. The partition has no other message from `from` on before it.
    pub fn offset(&self, log: &str, from: i64, offset: i64) -> Offset {
        self.range(log, from, offset.saturating_add(1))
    }

    /// The offset of the first message whose effects may be missing in the database. None if the partition has no checkpoint.
    ///
    /// # Errors
    ///
    /// The database is unavailable, or lacks the table.
    pub async fn resume_at(&self, log: &str) -> Result<Option<i64>, BoxError> {
        let log = bounded(log.to_owned());
        let key = [Value::Text(&self.consumer), Value::Text(&log)];
        // The second attempt has a new connection, in case the server has closed the idle one.
        let ranges = match self.table.read(key).await {
            Ok(ranges) => ranges,
            Err(_) => self.table.read(key).await?,
        };
        Ok(first_uncovered(&ranges))
    }

    /// Stores that all messages before `next` are acknowledged. Logs a failure, and returns false then.
    pub async fn checkpoint(&self, log: &str, next: i64) -> bool {
        let checkpoint = self.range(log, CHECKPOINT, next);
        let written = self.table.write(&checkpoint, next).await;
        self.checkpoints.note(written).is_some()
    }

    /// Replaces all offsets of a partition by a checkpoint, which may be an earlier one.
    ///
    /// # Errors
    ///
    /// The database is unavailable, or lacks the table.
    pub async fn reset(&self, log: &str, next: i64) -> Result<(), BoxError> {
        self.table
            .write(&self.range(log, CHECKPOINT, next), i64::MAX)
            .await
    }

    fn range(&self, log: &str, from: i64, next: i64) -> Offset {
        Offset {
            consumer: self.consumer.to_string(),
            log: bounded(log.to_owned()),
            from,
            next,
        }
    }
}

impl fmt::Debug for OffsetStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OffsetStore").field(&self.consumer).finish()
    }
}

impl<D: Database> OffsetTable for Pool<D> {
    fn read<'a>(&'a self, key: [Value<'a>; 2]) -> BoxFuture<'a, Result<Vec<(i64, i64)>, BoxError>> {
        Box::pin(async move {
            let rows = self.query(&READ, &key).await?;
            Ok(rows.iter().map(|row| (row.integer(0), row.integer(1))).collect())
        })
    }

    fn write<'a>(&'a self, checkpoint: &'a Offset, below: i64) -> BoxFuture<'a, Result<(), BoxError>> {
        Box::pin(in_time(async move {
            let mut lease = self.take().await?;
            let sql = &mut lease.connection;
            let [consumer, log] = checkpoint.key();
            sql.begin().await?;
            let compact = COMPACT.text(sql.dialect());
            sql.execute(compact, &[consumer, log, Value::Integer(below)])
                .await?;
            checkpoint.store(sql, &checkpoint.consumer).await?;
            sql.commit().await?;
            lease.give_back();
            Ok(())
        }))
    }
}

pub(super) fn create(dialect: Dialect) -> &'static str {
    match dialect {
        Dialect::Postgres => POSTGRES,
        Dialect::MariaDb => MARIADB,
    }
}

/// The first offset after the last checkpoint that no range covers. The ranges are ordered by their ends.
fn first_uncovered(ranges: &[(i64, i64)]) -> Option<i64> {
    ranges.iter().fold(None, |covered, &(from, next)| {
        let continues = from == CHECKPOINT || covered.is_some_and(|covered| from <= covered);
        if continues { Some(next) } else { covered }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_resumes_at_the_first_gap_after_the_checkpoint() {
        for (ranges, expected) in [
            (&[][..], None),
            (&[(0, 1), (1, 2)], None),
            (&[(CHECKPOINT, 0)], Some(0)),
            (&[(CHECKPOINT, 5), (5, 6), (6, 10)], Some(10)),
            (&[(CHECKPOINT, 5), (6, 7), (7, 8)], Some(5)),
            (&[(CHECKPOINT, 9), (7, 10), (11, 12)], Some(10)),
            // The rows of a former member, which has stored them late.
            (&[(CHECKPOINT, 2), (3, 4), (CHECKPOINT, 8), (8, 9)], Some(9)),
        ] {
            assert_eq!(first_uncovered(ranges), expected, "{ranges:?}");
        }
    }
}
