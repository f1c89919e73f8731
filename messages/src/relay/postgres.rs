//! The outbox in PostgreSQL.
//!
//! The positions of a key are assigned in the order of its commits, but positions of different keys become
//! visible in any order, and a branch in doubt may delay one for hours. So a read cannot simply continue
//! after the highest position. Instead it returns the rows that are visible to its snapshot, but were not
//! visible to the previous one, selected by the ids of the transactions that have written them. If there are
//! too many rows for one read, further reads return the rest in pages, by position, between the same two
//! snapshots.
//!
//! This also avoids scans of deleted rows, which may be millions while an old transaction delays the vacuum.

use std::future::pending;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_postgres::Row as SqlRow;
use tokio_postgres::types::{FromSqlOwned, ToSql};
use tokio_util::task::AbortOnDropHandle;
use unanimo_sql::check::ServerCheck;
use unanimo_sql::postgres::connector::Connector;
use unanimo_sql::postgres::sql::Sql;
use unanimo_sql::schema::{OUTBOX, prepare};
use unanimo_sql::{BoxError, POSTGRES_READ_COMMITTED, with_timeout};

use crate::copied_tables::{OUTBOX_POSITIONS, refuse_unfinished_copy};
use crate::message::Message;
use crate::relay::log::Log;
use crate::relay::maintenance::{self, BATCH, Maintenance};
use crate::relay::options::{RelayError, RelayOptions};
use crate::relay::queues::{OutboxRow, Refusal};
use crate::relay::refusals::RefusedMessage;
use crate::relay::store::{HEADER_COLUMNS, OutboxDatabase, Page, READ_ONLY, Store, parse_headers};

/// Timeout of a statement, and of a new connection. The driver's `connect_timeout` covers only the TCP
/// handshake, which the kernel completes even for a frozen server.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between a standby relay's attempts to take over.
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of positions in one read of a backlog, so that the read does not time out even if it skips
/// all their messages.
const MAX_SCAN_POSITIONS: i64 = 200_000;

/// Maximum bytes of payloads in one read. A larger message is returned alone.
const PAGE_BYTES: i64 = 8 << 20;

/// The table's size changes quickly, so the server's statistics may be outdated. These settings force an
/// index plan, which the server makes once. Parallel plans are disabled, because starting their workers takes
/// ten times as long as a usual read. The relay's commits need not be durable: if one is lost, the messages
/// that it has deleted are resent.
const SETTINGS: &str = "set enable_seqscan = off; set enable_bitmapscan = off; set enable_hashjoin = off; set enable_mergejoin = off; \
                        set jit = off; set max_parallel_workers_per_gather = 0; set plan_cache_mode = force_generic_plan; \
                        set synchronous_commit = off; set statement_timeout = '60s'; set lock_timeout = '30s'";

/// After this idle time the server closes the session of a paused relay, so that another one takes over. Even
/// under backpressure a live relay runs a query every ten seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets the session's idle timeout to `$1`. PostgreSQL 13 lacks the setting.
const LIMIT_IDLE_SESSION: &str =
    "select set_config(name, $1, false) from pg_settings where name = 'idle_session_timeout'";

/// The lock that allows only one active relay for a table `unanimo_outbox`, of which each schema may have
/// one. Returns the table's OID, or null if another relay has the lock.
const LOCK: &str = "select case when pg_try_advisory_lock(hashtextextended('unanimo_outbox', outbox::bigint)) then outbox end \
                    from (values ('unanimo_outbox'::regclass::oid)) found (outbox)";

/// Replaces transaction ids that this server has not reached yet: after a restore from a dump, the rows carry
/// another server's ids. Changes one batch, because a whole backlog may take longer than [`TIMEOUT`]. Starts
/// at the id `$1`, and returns the batch's last id.
const ADOPT: &str = "with batch as (select position, written_by from unanimo_outbox \
                     where written_by >= greatest(pg_snapshot_xmax(pg_current_snapshot()), $1::text::xid8) \
                     order by written_by limit 10000), \
                     adopted as (update unanimo_outbox set written_by = pg_current_xact_id() \
                     where position = any(array(select position from batch))) \
                     select written_by::text from batch order by batch.written_by desc limit 1";

/// A snapshot in which no transaction is visible.
const NOTHING: &str = "1:1:";

/// Reads the current snapshot, the position before the first visible one, and the last visible one.
const BEGIN: &str = "select pg_current_snapshot()::text, coalesce(min(position) - 1, 0), coalesce(max(position), 0) from unanimo_outbox";

const LAST: &str = "select coalesce(max(position), 0) from unanimo_outbox";

/// The first position above `$1`.
const NEXT: &str = "select position from unanimo_outbox where position > $1 order by position limit 1";

/// Rows that have become visible since the snapshot `$4`, selected by `written_by`: the index on the position
/// would also scan deleted rows.
static READ_NEW: LazyLock<String> = LazyLock::new(|| {
    read(
        "select * from unanimo_outbox where written_by >= pg_snapshot_xmax($4::text::pg_snapshot) \
         union all \
         select * from unanimo_outbox where written_by = any(array(select ended \
         from pg_snapshot_xip($4::text::pg_snapshot) ended where pg_visible_in_snapshot(ended, pg_current_snapshot())))",
        "position + 0",
    )
});

/// Rows visible to the snapshot `$5` but not to `$4`, with positions above `$6` and up to `$7`.
static READ_BETWEEN: LazyLock<String> = LazyLock::new(|| {
    read(
        "select * from unanimo_outbox where position > $6 and position <= $7 \
         and pg_visible_in_snapshot(written_by, (select $5::text::pg_snapshot)) \
         and not pg_visible_in_snapshot(written_by, (select $4::text::pg_snapshot))",
        "position",
    )
});

/// Deletes only in the table with the OID `$2`: in a recreated table these positions may belong to unsent
/// messages.
const DELETE: &str =
    "delete from unanimo_outbox where position = any($1) and 'unanimo_outbox'::regclass::oid = $2";

/// Deletes at most `$2` unlocked rows of keys above the hash `$1`. Returns the last hash, or null if there
/// are none.
const DELETE_KEYS: &str = "with deleted as (delete from unanimo_outbox_keys where hash = any(array(\
                           select hash from unanimo_outbox_keys where hash > $1 order by hash limit $2 for update skip locked)) \
                           returning hash) select max(hash) from deleted";

const STOP: &str = "insert into unanimo_outbox_refused (aggregatetype, aggregateid, position, reason) \
                    select * from unnest($1::text[], $2::text[], $3::bigint[], $4::text[]) \
                    on conflict (aggregatetype, aggregateid) do update \
                    set position = excluded.position, reason = excluded.reason, time = now(), is_released = false";

const COUNT_STOPPED: &str = "select count(*) from unanimo_outbox_refused";

const DELETE_RELEASED: &str = "delete from unanimo_outbox_refused where is_released";

/// The columns that [`PostgresOutbox::message`] reads.
const MESSAGE_COLUMNS: &str = "position, id::text, aggregatetype, aggregateid, type, payload, time, trace_parent, \
                               transaction::text, content_type, headers";

/// Builds a query for at most `$2` of `rows`, without the topics in `$1`. The payloads before the last row
/// total at most `$3` bytes.
///
/// Returns a row even if there is no message, because each row also contains the snapshot, whether an
/// operator has released a stopped key, the number of messages before the byte limit is applied, the table's
/// OID, and whether the server is read-only.
///
/// `offset 0` forces one index look-up per row. An anti join planned for an empty table would compare each
/// row with all stopped keys.
fn read(rows: &str, order: &str) -> String {
    format!(
        "with found as materialized (select * from ({rows}) one where aggregatetype <> all($1::text[]) \
         and not exists (select from unanimo_outbox_refused refused \
         where refused.aggregatetype = one.aggregatetype and refused.aggregateid = one.aggregateid offset 0) \
         order by {order} limit $2), \
         measured as (select *, count(*) over () as total, coalesce(sum(octet_length(payload)) \
         over (order by position rows between unbounded preceding and 1 preceding), 0) as bytes_before from found) \
         select {MESSAGE_COLUMNS}, total, pg_current_snapshot()::text as snapshot, \
         exists (select from unanimo_outbox_refused where is_released) as is_released, \
         'unanimo_outbox'::regclass::oid as outbox, current_setting('transaction_read_only')::boolean as is_read_only \
         from (values (true)) always left join (measured {HEADER_COLUMNS}) on bytes_before <= $3 order by position"
    )
}

/// The refused messages above the position `$1`, at most `$2`.
static REFUSED: LazyLock<String> = LazyLock::new(|| {
    format!(
        "select {MESSAGE_COLUMNS}, reason, refused_at \
         from (select position, reason, time as refused_at from unanimo_outbox_refused where not is_released) refused \
         join (unanimo_outbox {HEADER_COLUMNS}) using (position) where position > $1 order by position limit $2"
    )
});

/// The address of an outbox.
#[derive(Clone)]
pub(crate) struct PostgresDatabase {
    connector: Arc<Connector>,
    source: String,
    /// Interval of reads while logical replication is active. None to poll without replication.
    log_pause: Option<Duration>,
}

impl PostgresDatabase {
    /// Checks the options, and opens a first connection.
    pub(crate) async fn new(options: &RelayOptions) -> Result<Self, RelayError> {
        let connecting = Connector::new(&options.url, options.password_file.clone(), "unanimo-relay");
        let connector = with_timeout(TIMEOUT, connecting).await;
        let connector = connector.map_err(RelayError::Database)?;
        if connector.is_pooled() {
            return Err(RelayError::Pooled);
        }
        let checking = async { check_server(&connector.connect().await?).await };
        with_timeout(TIMEOUT, checking)
            .await
            .map_err(RelayError::Database)?;
        Ok(Self {
            connector: Arc::new(connector),
            source: options.source.clone(),
            log_pause: options.follow_log.then_some(options.log_pause),
        })
    }

    /// Fails only if the server cannot be reached, or is refused.
    pub(super) async fn prepare_tables(&self) -> Result<(), BoxError> {
        super::leave_to_session(prepare_tables(&self.connect().await?.sql).await);
        Ok(())
    }

    pub(crate) async fn connect(&self) -> Result<PostgresOutbox, BoxError> {
        let sql = with_timeout(TIMEOUT, self.connector.connect()).await?;
        // A failover may have led to another server.
        with_timeout(TIMEOUT, check_server(&sql)).await?;
        let settings = format!(
            "{POSTGRES_READ_COMMITTED}; set idle_in_transaction_session_timeout = {}",
            IDLE_TIMEOUT.as_millis()
        );
        with_timeout(TIMEOUT, sql.client().batch_execute(&settings)).await?;
        Ok(PostgresOutbox {
            sql,
            source: self.source.clone(),
        })
    }
}

/// Refuses a server that is too old, or could lose the commit of a message that the relay has sent.
async fn check_server(sql: &Sql) -> Result<(), BoxError> {
    ServerCheck::with_version_for(&OUTBOX)
        .run(&mut sql.client())
        .await
}

/// Migrates and checks the tables of the outbox.
async fn prepare_tables(sql: &Sql) -> Result<(), BoxError> {
    with_timeout(
        TIMEOUT,
        refuse_unfinished_copy(&mut sql.client(), "unanimo_outbox"),
    )
    .await?;
    with_timeout(TIMEOUT, prepare(&mut sql.client(), &[&OUTBOX], &[])).await
}

impl Maintenance for PostgresDatabase {
    async fn maintain(&self, migrates: bool) -> Result<Option<String>, BoxError> {
        let outbox = self.connect().await?;
        with_timeout(TIMEOUT, outbox.sql.client().batch_execute(SETTINGS)).await?;
        let (mut after, limit) = (Some(i64::MIN), i64::try_from(BATCH)?);
        while after.is_some() {
            let deleted = outbox.query(DELETE_KEYS, &[&after, &limit]).await?;
            after = deleted
                .first()
                .ok_or("the database returned no row")?
                .try_get(0)?;
        }
        if !migrates {
            return Ok(None);
        }
        with_timeout(TIMEOUT, OUTBOX.apply_deferred(&mut outbox.sql.client())).await
    }
}

/// A connection to the database of an outbox.
pub(crate) struct PostgresOutbox {
    sql: Sql,
    source: String,
}

pub(crate) struct PostgresStore {
    outbox: PostgresOutbox,
    /// The OID of the table for which the relay has the lock.
    table: u32,
    /// All rows visible to this snapshot were returned.
    read_until: String,
    backlog: Option<Backlog>,
    /// The logical replication stream, and the interval of additional reads while it is active.
    log: Option<(Log, Duration)>,
    _maintenance: AbortOnDropHandle<()>,
}

/// The rows that are left if one read could not return all.
struct Backlog {
    /// The snapshot to which these rows are visible.
    until: String,
    /// The remaining positions are above this one.
    after: i64,
    /// The last remaining position.
    last: i64,
}

impl Backlog {
    /// The highest position of the next read.
    fn next_stop(&self) -> i64 {
        self.after.saturating_add(MAX_SCAN_POSITIONS).min(self.last)
    }

    /// The last position of the gap that follows `next_stop`. A gap may span any number of reads, for example
    /// after a restart of the sequence.
    async fn skip_gap(&self, outbox: &PostgresOutbox) -> Result<i64, BoxError> {
        let stop = self.next_stop();
        if stop == self.last {
            return Ok(stop);
        }
        Ok(match outbox.query(NEXT, &[&stop]).await?.first() {
            Some(next) => next.try_get::<_, i64>(0)? - 1,
            None => self.last,
        })
    }
}

impl OutboxDatabase for PostgresDatabase {
    type Store = PostgresStore;

    async fn open(&self, answered_at: &watch::Sender<Instant>) -> Result<PostgresStore, BoxError> {
        let outbox = self.connect().await?;
        with_timeout(TIMEOUT, outbox.sql.client().batch_execute(SETTINGS)).await?;
        let idle_timeout = IDLE_TIMEOUT + self.log_pause.unwrap_or_default();
        outbox
            .query(LIMIT_IDLE_SESSION, &[&idle_timeout.as_millis().to_string()])
            .await?;
        prepare_tables(&outbox.sql).await?;
        let mut is_standby = false;
        let table = loop {
            if let Some(table) = outbox.value::<Option<u32>>(LOCK).await? {
                break table;
            }
            if !is_standby {
                tracing::info!("another relay is active for this outbox; standing by");
                is_standby = true;
            }
            answered_at.send_replace(Instant::now());
            sleep(STANDBY_INTERVAL).await;
        };
        with_timeout(TIMEOUT, OUTBOX_POSITIONS.catch_up(&mut outbox.sql.client())).await?;
        let mut store = PostgresStore {
            outbox,
            table,
            read_until: NOTHING.to_owned(),
            backlog: None,
            log: None,
            _maintenance: maintenance::start(self.clone()),
        };
        let mut from = "0".to_owned();
        while let Some(last) = store.outbox.query(ADOPT, &[&from]).await?.first() {
            from = last.try_get(0)?;
            answered_at.send_replace(Instant::now());
        }
        store.rewind().await?;
        let follow = |pause| (Log::follow(Arc::clone(&self.connector)), pause);
        store.log = self.log_pause.map(follow);
        Ok(store)
    }
}

impl Store for PostgresStore {
    async fn read(&mut self, except: &[String], limit: usize) -> Result<Page, BoxError> {
        let limit = i64::try_from(limit)?;
        let common: [&(dyn ToSql + Sync); 4] = [&except, &limit, &PAGE_BYTES, &self.read_until];
        let found = match &self.backlog {
            None => self.outbox.query(&READ_NEW, &common).await?,
            Some(backlog) => {
                let stop = backlog.next_stop();
                let [except, limit, bytes, read_until] = common;
                let (until, after) = (&backlog.until, &backlog.after);
                let parameters: [&(dyn ToSql + Sync); 7] =
                    [except, limit, bytes, read_until, until, after, &stop];
                self.outbox.query(&READ_BETWEEN, &parameters).await?
            }
        };
        let first = found.first().ok_or("the database returned no snapshot")?;
        // A recreated table has a different advisory lock, and its rows may have transaction ids that precede
        // `read_until`.
        if first.try_get::<_, u32>("outbox")? != self.table {
            return Err("the table unanimo_outbox was recreated".into());
        }
        // After a switchover only a new connection reaches the primary, whose outbox has the new messages.
        if first.try_get("is_read_only")? {
            return Err(READ_ONLY.into());
        }
        let (snapshot, is_released): (String, bool) =
            (first.try_get("snapshot")?, first.try_get("is_released")?);
        // Null if the row has no message.
        let total: Option<i64> = first.try_get("total")?;
        let rows = match total {
            None => Vec::new(),
            Some(_) => found
                .iter()
                .map(|row| self.outbox.message(row))
                .collect::<Result<Vec<_>, _>>()?,
        };
        let total = total.unwrap_or_default();
        let is_truncated = total == limit || usize::try_from(total)? > rows.len();
        let truncated_at = rows.last().map(|row| row.position).filter(|_| is_truncated);
        match (self.backlog.take(), truncated_at) {
            (None, None) => self.read_until = snapshot,
            (None, Some(after)) => {
                self.backlog = Some(Backlog {
                    until: snapshot,
                    after,
                    last: self.outbox.value(LAST).await?,
                });
            }
            (Some(backlog), truncated_at) => {
                let after = match truncated_at {
                    Some(position) => position,
                    None => backlog.skip_gap(&self.outbox).await?,
                };
                match after < backlog.last {
                    true => self.backlog = Some(Backlog { after, ..backlog }),
                    false => self.read_until = backlog.until,
                }
            }
        }
        let has_more = self.backlog.is_some();
        if let (Some((log, _)), false) = (&mut self.log, has_more) {
            log.remove_visible(&self.read_until);
        }
        if is_released {
            self.outbox.query(DELETE_RELEASED, &[]).await?;
            self.rewind().await?;
        }
        Ok(Page {
            rows,
            has_more: has_more || is_released,
        })
    }

    fn log_pause(&self) -> Option<Duration> {
        let (log, pause) = self.log.as_ref()?;
        log.is_followed().then_some(*pause)
    }

    async fn committed(&mut self) {
        match &mut self.log {
            Some((log, _)) => log.committed().await,
            None => pending().await,
        }
    }

    async fn rewind(&mut self) -> Result<(), BoxError> {
        let begin = self.outbox.query(BEGIN, &[]).await?;
        let begin = begin.first().ok_or("the database returned no snapshot")?;
        self.read_until = NOTHING.to_owned();
        self.backlog = Some(Backlog {
            until: begin.try_get(0)?,
            after: begin.try_get(1)?,
            last: begin.try_get(2)?,
        });
        Ok(())
    }

    async fn delete(&mut self, positions: &[i64]) -> Result<(), BoxError> {
        self.outbox
            .query(DELETE, &[&positions, &self.table])
            .await
            .map(drop)
    }

    async fn stop(&mut self, refusals: &[Refusal]) -> Result<(), BoxError> {
        let column = |text: fn(&Refusal) -> &str| refusals.iter().map(text).collect::<Vec<_>>();
        let positions: Vec<i64> = refusals.iter().map(|refusal| refusal.position).collect();
        let parameters: [&(dyn ToSql + Sync); 4] = [
            &column(|refusal| &refusal.topic),
            &column(|refusal| &refusal.key),
            &positions,
            &column(|refusal| &refusal.reason),
        ];
        self.outbox.query(STOP, &parameters).await.map(drop)
    }

    async fn count_stopped(&mut self) -> Result<u64, BoxError> {
        let count: i64 = self.outbox.value(COUNT_STOPPED).await?;
        Ok(u64::try_from(count)?)
    }
}

impl PostgresOutbox {
    pub(crate) async fn query(
        &self,
        statement: &str,
        parameters: &[&(dyn ToSql + Sync)],
    ) -> Result<Vec<SqlRow>, BoxError> {
        with_timeout(TIMEOUT, self.sql.query(statement, parameters)).await
    }

    /// The refused messages above a position.
    pub(crate) async fn refused(&mut self, after: i64, limit: i64) -> Result<Vec<RefusedMessage>, BoxError> {
        let rows = self.query(&REFUSED, &[&after, &limit]).await?;
        let refused = |row: &SqlRow| {
            let OutboxRow { position, message } = self.message(row)?;
            Ok(RefusedMessage {
                number: position,
                message,
                reason: row.try_get("reason")?,
                since: row.try_get("refused_at")?,
            })
        };
        rows.iter().map(refused).collect()
    }

    /// Runs a statement without parameters, and returns the number of rows that it changed.
    pub(crate) async fn change(&mut self, statement: &str) -> Result<u64, BoxError> {
        with_timeout(TIMEOUT, self.sql.execute(statement, &[])).await
    }

    /// The single value of a query.
    pub(crate) async fn value<T: FromSqlOwned>(&self, statement: &str) -> Result<T, BoxError> {
        let rows = self.query(statement, &[]).await?;
        let row = rows.first().ok_or("the database returned no row")?;
        Ok(row.try_get(0)?)
    }

    /// Reads the [`MESSAGE_COLUMNS`] of a row.
    fn message(&self, row: &SqlRow) -> Result<OutboxRow, tokio_postgres::Error> {
        let payload: Option<Vec<u8>> = row.try_get("payload")?;
        let message = Message {
            id: row.try_get("id")?,
            source: self.source.clone(),
            topic: row.try_get("aggregatetype")?,
            key: row.try_get("aggregateid")?,
            kind: row.try_get("type")?,
            time: row.try_get("time")?,
            trace_parent: row.try_get("trace_parent")?,
            transaction: row.try_get("transaction")?,
            offset: None,
            content_type: row.try_get("content_type")?,
            headers: parse_headers(row.try_get("headers")?),
            payload: payload.unwrap_or_default().into(),
        };
        Ok(OutboxRow {
            position: row.try_get("position")?,
            message,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use unanimo_harness::PostgresServer;

    use super::*;

    /// Opens an outbox on its own server, which runs until the first element of the returned tuple is
    /// dropped.
    async fn open_store(settings: &[(&str, &str)]) -> ((PostgresServer, tempfile::TempDir), PostgresStore) {
        let folder = tempfile::tempdir().unwrap();
        let server = PostgresServer::start(&folder.path().join("server"), settings).unwrap();
        let options = RelayOptions::new(server.url("postgres"), "shop");
        let database = PostgresDatabase::new(&options).await.unwrap();
        let store = database.open(&watch::Sender::new(Instant::now())).await.unwrap();
        ((server, folder), store)
    }

    async fn read_plan_has(outbox: &PostgresOutbox, node: &str) -> bool {
        let explain = format!(
            "prepare read_new (text[], bigint, bigint, text) as {}; explain execute read_new ('{{}}', 1, 1, '{NOTHING}'); \
             deallocate read_new",
            *READ_NEW
        );
        let plan = outbox.sql.client().simple_query(&explain).await.unwrap();
        plan.iter().any(|line| match line {
            tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0).unwrap().contains(node),
            _ => false,
        })
    }

    #[tokio::test]
    async fn a_read_starts_no_workers_after_a_backlog() {
        // With these costs a small table gets the plan of a large one.
        let settings = [
            "parallel_setup_cost",
            "parallel_tuple_cost",
            "min_parallel_table_scan_size",
            "min_parallel_index_scan_size",
        ];
        let (_server, PostgresStore { outbox, .. }) = open_store(&settings.map(|name| (name, "0"))).await;
        let backlog = "insert into unanimo_outbox (id, aggregatetype, aggregateid, type) \
             select gen_random_uuid(), 'orders', key, 'Paid' from generate_series(1, 10000) key; analyze unanimo_outbox";
        outbox.sql.client().batch_execute(backlog).await.unwrap();
        assert!(!read_plan_has(&outbox, "Gather").await);

        let reset = "reset max_parallel_workers_per_gather";
        outbox.sql.client().batch_execute(reset).await.unwrap();
        assert!(
            read_plan_has(&outbox, "Gather").await,
            "the plan is serial even with parallel workers enabled"
        );
    }

    #[tokio::test]
    async fn a_read_does_not_compare_each_row_with_all_stopped_keys() {
        let (_server, PostgresStore { outbox, .. }) = open_store(&[]).await;
        let vacuum = "vacuum analyze unanimo_outbox, unanimo_outbox_refused";
        outbox.sql.client().batch_execute(vacuum).await.unwrap();
        assert!(!read_plan_has(&outbox, "Anti Join").await);
    }

    #[tokio::test]
    async fn a_backlog_skips_gaps_between_positions() {
        let (_server, mut store) = open_store(&[]).await;
        let positions = [1, 1 << 40, (1 << 40) + MAX_SCAN_POSITIONS, 1 << 60];
        let insert = "insert into unanimo_outbox (position, id, aggregatetype, aggregateid, type) \
             select unnest($1::bigint[]), gen_random_uuid(), 'orders', 'a', 'Paid'";
        store
            .outbox
            .query(insert, &[&positions.as_slice()])
            .await
            .unwrap();
        store.rewind().await.unwrap();
        let mut read = Vec::new();
        for _ in positions {
            let page = store.read(&[], 10).await.unwrap();
            read.extend(page.rows.iter().map(|row| row.position));
        }
        assert_eq!(read, positions);
        assert!(store.backlog.is_none());
    }

    #[tokio::test]
    async fn a_late_delete_keeps_the_messages_of_a_recreated_table() {
        let (_server, mut store) = open_store(&[]).await;
        // Prepares the statement for the old table.
        store.delete(&[1]).await.unwrap();
        let recreate =
            "drop table unanimo_outbox; create table unanimo_outbox as select 1::bigint as position";
        store.outbox.sql.client().batch_execute(recreate).await.unwrap();
        store.delete(&[1]).await.unwrap();
        assert_eq!(store.outbox.value::<i64>(LAST).await.unwrap(), 1);
    }
}
