//! The table of a consumer's offsets, and its SQL.
//!
//! Each message adds a row with the range of offsets that it covers. A single row for each partition would
//! allow only one transaction at a time, and a branch in doubt would block the partition. A periodic
//! checkpoint replaces the rows of acknowledged messages, and covers messages without a row, such as dead
//! letters. A consumer resumes at the first offset after the checkpoint that no row covers.

use std::ops::Range;

use futures::future::BoxFuture;
use unanimo_sql::{
    BoxError, Connection, Database, DatabasePool, Dialect, Sql, Statement, Value, begin_read_committed,
    with_default_timeout,
};

use crate::message::Offset;

const POSTGRES_ADD: &str = "insert into unanimo_inbox_offsets values ($1, $2, $3, $4) on conflict (consumer, log, next_offset) do nothing";

const MARIADB_ADD: &str =
    "insert into unanimo_inbox_offsets values (?, ?, ?, ?) on duplicate key update from_offset = from_offset";

/// A checkpoint is the row whose `next_offset` is -1, which no handler locks. It covers all offsets before
/// its `from_offset`.
const POSTGRES_CHECKPOINT: &str = "insert into unanimo_inbox_offsets as known values ($1, $2, -1, $3) \
     on conflict (consumer, log, next_offset) do update set from_offset = greatest(known.from_offset, excluded.from_offset)";

const MARIADB_CHECKPOINT: &str = "insert into unanimo_inbox_offsets values (?, ?, -1, ?) \
     on duplicate key update from_offset = greatest(from_offset, values(from_offset))";

static READ_CHECKPOINT: Statement = Statement::new(
    "select from_offset from unanimo_inbox_offsets where consumer = $1 and log = $2 and next_offset = -1",
);

/// Lowers a checkpoint that has this value, so that writing the value again changes the row. Otherwise
/// MariaDB would flush nothing.
static LOWER_CHECKPOINT: Statement = Statement::new(
    "update unanimo_inbox_offsets set from_offset = from_offset - 1 \
     where consumer = $1 and log = $2 and next_offset = -1 and from_offset = $3",
);

/// Rows beyond the limit are left out. Their messages are redelivered, and the inbox deduplicates them.
static READ_RANGES: Statement = Statement::new(
    "select from_offset, next_offset from unanimo_inbox_offsets where consumer = $1 and log = $2 and next_offset > $3 \
     order by next_offset limit 10000",
);

static DELETE_ALL: Statement =
    Statement::new("delete from unanimo_inbox_offsets where consumer = $1 and log = $2");

/// Disables sequential scans: a plan that was cached while the table was small would scan the rows of all
/// partitions, until the next `analyze`. Disables JIT compilation, which the cost of a disabled scan would
/// trigger while the index is unusable.
const POSTGRES_WITHOUT_SCAN: &str =
    "select set_config('enable_seqscan', 'off', true), set_config('jit', 'off', true)";

const POSTGRES_COMPACT: &str = "delete from unanimo_inbox_offsets where consumer = $1 and log = $2 \
     and next_offset > $3 and next_offset <= $4";

/// Deletes only one run of adjacent ranges, because a gap between ranges may contain an uncommitted, locked
/// row: that of a dead letter whose branch is in doubt. The limit is the number of ranges in the run: without
/// it the statement would lock the next row, too.
///
/// The statement is a join because a plain `delete` accepts no index hints. Without `force index`, MariaDB 11
/// uses a full table scan when the run is long, and fails on any row that a handler has locked.
const MARIADB_COMPACT: &str = "/*M! set statement innodb_lock_wait_timeout = 0, sql_safe_updates = 0 for */ \
     delete /*+ set_var(sql_safe_updates = 0) */ o from \
     (select consumer, log, next_offset from unanimo_inbox_offsets force index (primary) \
     where consumer = ? and log = ? and next_offset between ? and ? limit ? for update /*!80000 nowait */) run \
     straight_join unanimo_inbox_offsets o force index (primary) \
     on o.consumer = run.consumer and o.log = run.log and o.next_offset = run.next_offset";

/// The prefix of the primary key: consumer and partition.
pub(super) type OffsetKey<'a> = [Value<'a>; 2];

pub(super) type TableFuture<'a, T> = BoxFuture<'a, Result<T, BoxError>>;

/// Hides the type of the database from subscribers.
pub(super) trait OffsetTable: Send + Sync {
    fn read_checkpoint<'a>(&'a self, key: OffsetKey<'a>) -> TableFuture<'a, Option<i64>>;

    /// Advances the checkpoint over the ranges that follow it, and returns it.
    fn resume<'a>(&'a self, key: OffsetKey<'a>) -> TableFuture<'a, Option<i64>>;

    fn checkpoint<'a>(&'a self, key: OffsetKey<'a>, next: i64) -> TableFuture<'a, ()>;

    /// Deletes the ranges that end after `after`, and that the checkpoint `next` covers. Returns the `after`
    /// of the next compaction.
    fn compact<'a>(&'a self, key: OffsetKey<'a>, after: i64, next: i64) -> TableFuture<'a, i64>;

    fn reset<'a>(&'a self, key: OffsetKey<'a>, next: i64) -> TableFuture<'a, ()>;
}

/// Adds the row of an offset within an SQL transaction, if the offset belongs to this consumer.
pub(super) async fn store(sql: &mut impl Sql, consumer: &str, offset: &Offset) -> Result<(), BoxError> {
    if offset.consumer != consumer {
        return Ok(());
    }
    let add = match sql.dialect() {
        Dialect::Postgres => POSTGRES_ADD,
        Dialect::MariaDb => MARIADB_ADD,
    };
    let [next, from] = [offset.next, offset.from].map(Value::Integer);
    let values = [Value::Text(consumer), Value::Text(&offset.log), next, from];
    sql.execute(add, &values).await.map(drop)
}

impl<D: Database> OffsetTable for DatabasePool<D> {
    fn read_checkpoint<'a>(&'a self, key: OffsetKey<'a>) -> TableFuture<'a, Option<i64>> {
        Box::pin(async move {
            let found = self.query(&READ_CHECKPOINT, &key).await?;
            Ok(found.first().map(|row| row.integer(0)))
        })
    }

    fn resume<'a>(&'a self, key: OffsetKey<'a>) -> TableFuture<'a, Option<i64>> {
        Box::pin(with_default_timeout(async move {
            let mut lease = self.take().await?;
            let sql = &mut lease.connection;
            begin_read_committed(sql).await?;
            let found = sql.query(READ_CHECKPOINT.text(sql.dialect()), &key).await?;
            let mut next = found.first().map(|row| row.integer(0));
            if let Some(next) = &mut next {
                *next = first_uncovered(*next, &read_ranges(sql, key, *next).await?);
                // A range or the checkpoint may be visible before it is durable. The commit of these writes
                // returns only when both are durable.
                let values = [key[0], key[1], Value::Integer(*next)];
                sql.execute(LOWER_CHECKPOINT.text(sql.dialect()), &values).await?;
                write_checkpoint(sql, key, *next).await?;
            }
            sql.commit().await?;
            lease.release();
            Ok(next)
        }))
    }

    fn checkpoint<'a>(&'a self, key: OffsetKey<'a>, next: i64) -> TableFuture<'a, ()> {
        Box::pin(with_default_timeout(async move {
            let mut lease = self.take().await?;
            write_checkpoint(&mut lease.connection, key, next).await?;
            lease.release();
            Ok(())
        }))
    }

    fn compact<'a>(
        &'a self,
        key @ [consumer, log]: OffsetKey<'a>,
        after: i64,
        next: i64,
    ) -> TableFuture<'a, i64> {
        Box::pin(with_default_timeout(async move {
            let mut lease = self.take().await?;
            let sql = &mut lease.connection;
            let compacted = match sql.dialect() {
                Dialect::Postgres => {
                    begin_read_committed(sql).await?;
                    sql.execute(POSTGRES_WITHOUT_SCAN, &[]).await?;
                    let values = [consumer, log, Value::Integer(after), Value::Integer(next)];
                    sql.execute(POSTGRES_COMPACT, &values).await?;
                    sql.commit().await?;
                    // A negative cursor would include the checkpoint's row.
                    next.max(0)
                }
                Dialect::MariaDb => {
                    let mut ranges = read_ranges(sql, key, after).await?;
                    ranges.retain(|range| range.end <= next);
                    for run in ranges.chunk_by(follows) {
                        let (first, last) = (run[0].end, run[run.len() - 1].end);
                        let [first, last, count] =
                            [first, last, i64::try_from(run.len())?].map(Value::Integer);
                        sql.execute(MARIADB_COMPACT, &[consumer, log, first, last, count])
                            .await?;
                    }
                    ranges.last().map_or(after, |last| last.end)
                }
            };
            lease.release();
            Ok(compacted)
        }))
    }

    fn reset<'a>(&'a self, key: OffsetKey<'a>, next: i64) -> TableFuture<'a, ()> {
        Box::pin(with_default_timeout(async move {
            let mut lease = self.take().await?;
            let sql = &mut lease.connection;
            begin_read_committed(sql).await?;
            sql.execute(DELETE_ALL.text(sql.dialect()), &key).await?;
            write_checkpoint(sql, key, next).await?;
            sql.commit().await?;
            lease.release();
            Ok(())
        }))
    }
}

/// The ranges that end after this offset, in order.
async fn read_ranges(
    sql: &mut impl Connection,
    [consumer, log]: OffsetKey<'_>,
    after: i64,
) -> Result<Vec<Range<i64>>, BoxError> {
    let values = [consumer, log, Value::Integer(after)];
    let rows = sql.query(READ_RANGES.text(sql.dialect()), &values).await?;
    Ok(rows.iter().map(|row| row.integer(0)..row.integer(1)).collect())
}

async fn write_checkpoint(
    sql: &mut impl Sql,
    [consumer, log]: OffsetKey<'_>,
    next: i64,
) -> Result<(), BoxError> {
    let write = match sql.dialect() {
        Dialect::Postgres => POSTGRES_CHECKPOINT,
        Dialect::MariaDb => MARIADB_CHECKPOINT,
    };
    sql.execute(write, &[consumer, log, Value::Integer(next)])
        .await
        .map(drop)
}

/// The first offset from the checkpoint on that no range covers. The ranges end after the checkpoint, and are
/// in order.
fn first_uncovered(checkpoint: i64, ranges: &[Range<i64>]) -> i64 {
    let run = ranges
        .chunk_by(follows)
        .next()
        .filter(|run| run[0].start <= checkpoint);
    run.and_then(<[_]>::last).map_or(checkpoint, |last| last.end)
}

/// Whether there is no gap between two ranges.
fn follows(earlier: &Range<i64>, later: &Range<i64>) -> bool {
    later.start <= earlier.end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consumer_resumes_at_the_first_gap_after_the_checkpoint() {
        for (ranges, expected) in [
            (&[][..], 5),
            (&[5..6, 6..10], 10),
            (&[6..7, 7..8], 5),
            (&[3..7, 8..9], 7),
        ] {
            assert_eq!(first_uncovered(5, ranges), expected, "{ranges:?}");
        }
    }
}
