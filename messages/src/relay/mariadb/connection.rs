//! A connection to an outbox in MariaDB. Every statement has a timeout, and an unexpected row is an error
//! that reveals no payload.

use std::time::{Duration, SystemTime};

use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable as _};
use unanimo_sql::check::ServerCheck;
use unanimo_sql::schema::{OUTBOX, prepare};
use unanimo_sql::{BoxError, check_usable, with_timeout};

use crate::message::Message;
use crate::relay::maintenance::BATCH;
use crate::relay::queues::{OutboxRow, Refusal};
use crate::relay::refusals::RefusedMessage;
use crate::relay::store::{HEADER_COLUMNS, parse_headers};

/// Timeout of a statement.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An `sql_mode` may turn an empty reason into null.
const STOP: &str = "insert into unanimo_outbox_refused (aggregatetype, aggregateid, position, reason) \
                    values (?, ?, ?, coalesce(?, x'')) \
                    on duplicate key update position = values(position), reason = values(reason), \
                    time = current_timestamp(6), is_released = false";

/// A connection to the database of an outbox.
pub(crate) struct MariaDbOutbox {
    connection: Conn,
    source: String,
}

impl MariaDbOutbox {
    pub(super) fn new(connection: Conn, source: String) -> Self {
        Self { connection, source }
    }

    /// Migrates and checks the tables of the outbox.
    pub(super) async fn prepare_tables(&mut self) -> Result<(), BoxError> {
        with_timeout(TIMEOUT, prepare(&mut self.connection, &[&OUTBOX], &[])).await
    }

    /// Returns the SQL of those that are still missing.
    pub(super) async fn apply_deferred_migrations(&mut self) -> Result<Option<String>, BoxError> {
        with_timeout(TIMEOUT, OUTBOX.apply_deferred(&mut self.connection)).await
    }

    /// Refuses a server that is too old, or could lose the commit of a message that the relay has sent.
    pub(super) async fn check_version_and_durability(&mut self) -> Result<(), BoxError> {
        check_usable(&self.connection)?;
        with_timeout(
            TIMEOUT,
            ServerCheck::with_version_for(&OUTBOX).run(&mut self.connection),
        )
        .await
    }

    /// Stores these refusals, which stops their keys.
    pub(super) async fn stop(&mut self, refusals: &[Refusal]) -> Result<(), BoxError> {
        for refusal in refusals {
            let values = (&refusal.topic, &refusal.key, refusal.position, &refusal.reason);
            with_timeout(TIMEOUT, self.connection.exec_drop(STOP, values)).await?;
        }
        Ok(())
    }

    pub(super) async fn messages(&mut self, positions: &[i64]) -> Result<Vec<OutboxRow>, BoxError> {
        if positions.is_empty() {
            return Ok(Vec::new());
        }
        let find = format!(
            "select position, id, aggregatetype, aggregateid, type, payload, cast(unix_timestamp(time) * 1000000 as unsigned), \
             trace_parent, transaction, content_type, headers from unanimo_outbox {HEADER_COLUMNS} \
             where position in ({}) order by position",
            list(positions)
        );
        type Columns = (
            i64,
            String,
            String,
            String,
            String,
            Option<Vec<u8>>,
            u64,
            Option<String>,
            Option<String>,
            Option<String>,
            Option<String>,
        );
        let found: Vec<Columns> = self.rows(&find).await?;
        let message = |columns: Columns| {
            let (
                position,
                id,
                topic,
                key,
                kind,
                payload,
                microseconds,
                trace_parent,
                transaction,
                content_type,
                headers,
            ) = columns;
            let message = Message {
                id,
                source: self.source.clone(),
                topic,
                key,
                kind,
                time: SystemTime::UNIX_EPOCH + Duration::from_micros(microseconds),
                trace_parent,
                transaction,
                offset: None,
                content_type,
                headers: parse_headers(headers),
                payload: payload.unwrap_or_default().into(),
            };
            OutboxRow { position, message }
        };
        Ok(found.into_iter().map(message).collect())
    }

    /// The refused messages above a position.
    pub(crate) async fn refused(&mut self, after: i64, limit: i64) -> Result<Vec<RefusedMessage>, BoxError> {
        let find = format!(
            "select position, reason, cast(unix_timestamp(time) * 1000000 as unsigned) from unanimo_outbox_refused \
             where position > {after} and not is_released order by position limit {limit}"
        );
        let found: Vec<(i64, String, u64)> = self.rows(&find).await?;
        let positions: Vec<i64> = found.iter().map(|(position, ..)| *position).collect();
        let rows = self.messages(&positions).await?;
        let refused = |OutboxRow { position, message }| {
            let (_, reason, since) = found.iter().find(|(other, ..)| *other == position)?;
            Some(RefusedMessage {
                number: position,
                message,
                reason: reason.clone(),
                since: SystemTime::UNIX_EPOCH + Duration::from_micros(*since),
            })
        };
        Ok(rows.into_iter().filter_map(refused).collect())
    }

    /// Runs a statement without parameters, and returns the number of rows that it changed.
    pub(crate) async fn change(&mut self, statement: &str) -> Result<u64, BoxError> {
        self.run(statement).await?;
        Ok(self.connection.affected_rows())
    }

    pub(super) async fn run(&mut self, statement: &str) -> Result<(), BoxError> {
        check_usable(&self.connection)?;
        with_timeout(TIMEOUT, self.connection.query_drop(statement)).await
    }

    /// The single value of a query.
    pub(crate) async fn value<T: FromRow>(&mut self, query: &str) -> Result<T, BoxError> {
        let value = self.rows(query).await?.into_iter().next();
        value.ok_or_else(|| "the database returned no row".into())
    }

    /// Converts the rows itself, because the driver would panic on an unexpected value.
    pub(crate) async fn rows<T: FromRow>(&mut self, query: &str) -> Result<Vec<T>, BoxError> {
        check_usable(&self.connection)?;
        let rows: Vec<mysql_async::Row> = with_timeout(TIMEOUT, self.connection.query(query)).await?;
        // The driver's error is discarded, because it would reveal the row's payload.
        let unexpected = |_| "a row has an unexpected type, or text that is not UTF-8".into();
        rows.into_iter()
            .map(|row| T::from_row_opt(row).map_err(unexpected))
            .collect()
    }
}

/// Positions, separated by commas.
pub(super) fn list(positions: &[i64]) -> String {
    let positions: Vec<String> = positions.iter().map(i64::to_string).collect();
    positions.join(", ")
}

/// Returns a row if other servers may write to the same outbox, as in Galera. Each server would have its own
/// locks and positions.
const FIND_CO_WRITERS: &str = "show global variables where variable_name = 'wsrep_on' and value = 'ON' \
     or variable_name = 'group_replication_single_primary_mode' and value = 'OFF'";

/// Reads whether the server is read-only, and whether the binary log prevents deletions.
const CHECK: &str =
    "select concat(@@read_only) not in ('0', 'OFF'), @@log_bin and @@binlog_format = 'STATEMENT'";

/// Returns an error if, on this server, the relay could miss messages, could send those of a commit that a
/// crash undoes, or would send them repeatedly because it cannot delete them.
pub(super) async fn check_server(outbox: &mut MariaDbOutbox) -> Result<(), BoxError> {
    let (is_read_only, logs_statements): (bool, bool) = outbox.value(CHECK).await?;
    let co_writers: Vec<mysql_async::Row> = outbox.rows(FIND_CO_WRITERS).await?;
    let problems = [
        (
            !co_writers.is_empty(),
            "the server belongs to a cluster with several writers (Galera, or group replication with several primaries), so the relay \
             could miss messages: use a server with a single primary",
        ),
        (
            is_read_only,
            "read_only is on: the server is a replica, where no message can be deleted. Connect to the primary",
        ),
        (
            logs_statements,
            "binlog_format is STATEMENT, so the relay cannot delete messages. Run `set global binlog_format = mixed`, and set it in \
             the server's configuration",
        ),
    ];
    if let Some((_, problem)) = problems.into_iter().find(|(exists, _)| *exists) {
        return Err(problem.into());
    }
    outbox.check_version_and_durability().await
}

/// MariaDB would turn a long list into a join, which may scan the table.
const KEEP_LISTS: &str = "/*M! set in_predicate_conversion_threshold = 0 */ /*!80000 do 0 */";

/// Deletes the rows of `unanimo_outbox_keys` that no sender has locked.
///
/// Lists committed rows without locks, and then locks only these. Even with `skip locked`, a scan would make
/// the locks of uncommitted rows explicit, and a rollback would turn them into gap locks.
pub(super) async fn delete_unlocked_keys(outbox: &mut MariaDbOutbox) -> Result<(), BoxError> {
    outbox.run(KEEP_LISTS).await?;
    let mut remaining = "true".to_owned();
    loop {
        let find = format!(
            "select hash, fence from unanimo_outbox_keys where {remaining} order by hash, fence limit {BATCH}"
        );
        let rows: Vec<(i64, i64)> = outbox.rows(&find).await?;
        let Some((hash, fence)) = rows.last() else {
            return Ok(());
        };
        remaining = format!("hash > {hash} or hash = {hash} and fence > {fence}");
        let listed: Vec<String> = rows
            .iter()
            .map(|(hash, fence)| format!("({hash}, {fence})"))
            .collect();
        // The limit keeps the server from merging the subquery into the delete, which cannot skip locked
        // rows.
        let delete = format!(
            "delete one from (select hash, fence from unanimo_outbox_keys force index (primary) where (hash, fence) in ({}) \
             limit {BATCH} for update skip locked) unlocked \
             straight_join unanimo_outbox_keys one force index (primary) on one.hash = unlocked.hash and one.fence = unlocked.fence",
            listed.join(", ")
        );
        outbox.run(&delete).await?;
    }
}
