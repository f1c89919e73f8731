//! The outbox in MariaDB.
//!
//! The positions of a key are assigned in the order of its commits, but positions of different keys become visible in any order. So each
//! read also covers the [gaps](Gaps) between the positions of earlier reads. A dirty read shows whether a gap has uncommitted rows; if it
//! has none, its transaction was rolled back. This requires that `innodb_autoinc_lock_mode` is not 2: otherwise the server could assign
//! further positions before it has inserted the row of an earlier one.
//!
//! A snapshot may contain a commit but not an earlier one, because transactions may end while the server is collecting the snapshot's list
//! of open transactions. So before messages are returned, the dirty read also looks for earlier messages of their keys.

use std::collections::{HashMap, HashSet};
use std::mem::replace;
use std::time::{Duration, SystemTime};

use mysql_async::Conn;
use mysql_async::prelude::{FromRow, Queryable as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use unanimo_core::error_chain;
use unanimo_mariadb::Connector;

use crate::database::with_timeout;
use crate::drivers::check_usable;
use crate::message::Message;
use crate::outbox::tables::{Table, tables};
use crate::relay::gaps::{Gaps, RowUse};
use crate::relay::options::{RelayError, RelayOptions};
use crate::relay::queues::{OutboxRow, Refusal};
use crate::relay::refused_messages::RefusedMessage;
use crate::relay::store::{OutboxDatabase, Page, READ_ONLY, Store};
use crate::sql::{BoxError, Dialect};

/// Timeout of a statement.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Interval between a standby relay's attempts to take over.
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of checks for rare changes: a switchover, keys that an operator has released, a truncated outbox, and gaps of rolled back
/// transactions.
const CHANGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum bytes of payloads in one read. A larger message is returned alone.
const PAGE_BYTES: u64 = 8 << 20;

/// Maximum rows of open transactions in one look-up.
const OPEN_ROWS: usize = 10_000;

/// The table does not exist.
const NO_TABLE: u16 = 1146;
/// The user lacks a privilege on the table.
const DENIED: u16 = 1142;

/// `wait_timeout` makes the server close the connection of a dead relay, so that another one takes over.
const SETTINGS: &str =
    "set session wait_timeout = 30, tx_isolation = 'read-committed', innodb_lock_wait_timeout = 30";

/// The lock that allows only one active relay for each database.
const LOCK: &str = "select get_lock(concat('unanimo_outbox/', md5(database())), 0)";

/// InnoDB makes a commit visible before its log is on disk, and a crash in between would undo the commit. So before the relay sends
/// messages, it commits a change of its own, which returns only when the log is on disk up to that point. The change is to the relay's own
/// row, because a service may lock any other row for a long time.
const FLUSH: &str = "insert into unanimo_outbox_turns (slot, turns) values (4096, 1) on duplicate key update turns = turns + 1";

/// Reads whether the relay could miss messages; whether the server is read-only; whether the binary log prevents deletions; and whether a
/// power failure could undo commits.
const CHECK: &str = "select @@innodb_autoinc_lock_mode = 2, concat(@@read_only) not in ('0', 'OFF'), \
                     @@log_bin and @@binlog_format = 'STATEMENT', \
                     @@innodb_flush_log_at_trx_commit not in (1, 3) or @@log_bin and @@sync_binlog <> 1";

/// Variants of the relay's statements that change no row, to test whether it has the privileges for them.
const PRIVILEGE_PROBES: [(&str, &str); 4] = [
    ("unanimo_outbox", "delete from unanimo_outbox where position = 0"),
    (
        "unanimo_outbox_turns",
        "insert into unanimo_outbox_turns (slot, turns) select slot, turns from unanimo_outbox_turns where slot < 0 \
         on duplicate key update turns = 0",
    ),
    (
        "unanimo_outbox_refused",
        "insert into unanimo_outbox_refused select * from unanimo_outbox_refused where aggregatetype = '' \
         on duplicate key update is_released = false",
    ),
    (
        "unanimo_outbox_refused",
        "delete from unanimo_outbox_refused where aggregatetype = ''",
    ),
];

/// Reads whether the server is read-only, whether an operator has released a key, and the position of the next message.
const CHECK_CHANGES: &str = "select concat(@@read_only) not in ('0', 'OFF'), exists (select 1 from unanimo_outbox_refused where is_released), \
     (select auto_increment from information_schema.tables where table_schema = database() and table_name = 'unanimo_outbox')";
const DELETE_RELEASED: &str = "delete from unanimo_outbox_refused where is_released";
const COUNT_STOPPED: &str = "select count(*) from unanimo_outbox_refused";

const STOP: &str = "insert into unanimo_outbox_refused (aggregatetype, aggregateid, position, reason) values (?, ?, ?, ?) \
                    on duplicate key update position = values(position), reason = values(reason), \
                    time = current_timestamp(6), is_released = false";

/// The address of an outbox.
pub(crate) struct MariaDbDatabase {
    connector: Connector,
    source: String,
}

impl MariaDbDatabase {
    /// Checks the options, and opens a first connection.
    pub(crate) async fn new(options: &RelayOptions) -> Result<Self, RelayError> {
        let password_file = options.password_file.clone();
        let connector = Connector::new(&options.url, options.issuers.as_deref(), password_file);
        let connector = connector.map_err(|error| RelayError::Database(error.into()))?;
        let connected = connector.connect().await;
        connected.map_err(|error| RelayError::Database(error.into()))?;
        Ok(Self {
            connector,
            source: options.source.clone(),
        })
    }

    pub(crate) async fn connect(&self) -> Result<MariaDbOutbox, BoxError> {
        let mut outbox = MariaDbOutbox {
            connection: self.connector.connect().await?,
            source: self.source.clone(),
        };
        // Resets server settings that would break the relay: `sql_safe_updates` refuses deletes that use a join, and `max_join_size`
        // refuses each read of a backlog, because the cost estimate ignores `limit`.
        outbox
            .run("set sql_safe_updates = 0, sql_big_selects = 1")
            .await?;
        Ok(outbox)
    }
}

/// A connection to the database of an outbox.
pub(crate) struct MariaDbOutbox {
    connection: Conn,
    source: String,
}

/// A row in a gap: its position, topic and key.
type GapRow = (i64, String, String);

pub(crate) struct MariaDbStore {
    outbox: MariaDbOutbox,
    gaps: Gaps,
    next_check: Instant,
    /// The positions of rows that were invisible to the last read's snapshot, although later messages with the same key were visible.
    invisible_rows: HashSet<i64>,
}

impl OutboxDatabase for MariaDbDatabase {
    type Store = MariaDbStore;

    async fn open(&self, answered_at: &watch::Sender<Instant>) -> Result<MariaDbStore, BoxError> {
        let mut outbox = self.connect().await?;
        outbox.run(SETTINGS).await?;
        for table in tables(Dialect::MariaDb) {
            outbox.create(table).await?;
        }
        let mut is_standby = false;
        while outbox.value::<Option<u32>>(LOCK).await? != Some(1) {
            if !is_standby {
                tracing::info!("another relay is active for this outbox; standing by");
                is_standby = true;
            }
            answered_at.send_replace(Instant::now());
            sleep(STANDBY_INTERVAL).await;
        }
        // Checked last, because the server may have become a replica while this relay stood by.
        outbox.check().await?;
        Ok(MariaDbStore {
            outbox,
            gaps: Gaps::default(),
            next_check: Instant::now(),
            invisible_rows: HashSet::new(),
        })
    }
}

impl Store for MariaDbStore {
    async fn read(&mut self, except: &[String], limit: usize) -> Result<Page, BoxError> {
        let mut must_read_gaps = self.next_check <= Instant::now();
        if must_read_gaps {
            self.next_check = Instant::now() + CHANGE_CHECK_INTERVAL;
            let (is_read_only, is_released, next): (bool, bool, Option<i64>) =
                self.outbox.value(CHECK_CHANGES).await?;
            // After a switchover only a new connection reaches the primary, whose outbox has the new messages.
            if is_read_only {
                return Err(READ_ONLY.into());
            }
            // Fails the session, because the positions of the messages in memory are invalid, too.
            if next.is_some_and(|next| next <= self.gaps.after()) {
                return Err(
                    "outbox positions were reset, as after TRUNCATE; use DELETE while a relay runs".into(),
                );
            }
            if is_released {
                self.outbox.run(DELETE_RELEASED).await?;
                self.rewind().await?;
            }
        }
        // The list in the query starts with the empty string, which matches no topic. It is written `x''`, because an `sql_mode` may turn
        // `''` into null.
        let topics: String = except
            .iter()
            .map(|topic| format!(", {}", literal(topic)))
            .collect();
        let open = self.gaps.condition();
        let find = format!(
            "select position, coalesce(octet_length(payload), 0), aggregatetype in (_utf8mb4 x''{topics}) \
             or exists (select 1 from unanimo_outbox_refused refused \
             where refused.aggregatetype = one.aggregatetype and refused.aggregateid = one.aggregateid) \
             from unanimo_outbox one where {open} order by position limit {limit}"
        );
        let found: Vec<(i64, u64, bool)> = self.outbox.rows(&find).await?;
        let (mut taken, mut wanted, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (position, size, is_left_out) in &found {
            if *is_left_out {
                taken.push((*position, RowUse::Skipped));
                continue;
            }
            bytes += size;
            if bytes > PAGE_BYTES && !wanted.is_empty() {
                break;
            }
            wanted.push(*position);
            taken.push((*position, RowUse::Sent));
        }
        let has_more = found.len() == limit || taken.len() < found.len();
        let rows = self.outbox.messages(&wanted).await?;
        let newest = self.gaps.after() + 1;
        // Saves the gaps for a reread, which only a page with messages can need.
        let before = (!rows.is_empty()).then(|| self.gaps.clone());
        must_read_gaps |= self.gaps.close(&taken) || !rows.is_empty();
        if must_read_gaps {
            let rows_in_gaps = self.read_gaps(newest).await?;
            if must_reread(&mut self.invisible_rows, &rows, &rows_in_gaps)
                && let Some(before) = before
            {
                self.gaps = before;
                return Ok(Page {
                    rows: Vec::new(),
                    has_more: true,
                });
            }
        }
        if !rows.is_empty() {
            self.outbox.run(FLUSH).await?;
        }
        Ok(Page { rows, has_more })
    }

    async fn rewind(&mut self) -> Result<(), BoxError> {
        self.gaps = Gaps::default();
        Ok(())
    }

    async fn delete(&mut self, positions: &[i64]) -> Result<(), BoxError> {
        // Looks up each row by its key, because a scan would wait for the locked rows of open transactions. Without the hint, MariaDB 11
        // scans a table of a few rows.
        let delete = format!(
            "delete one from json_table('[{}]', '$[*]' columns (deleted bigint path '$')) listed \
             straight_join unanimo_outbox one force index (primary) on one.position = listed.deleted",
            list(positions)
        );
        self.outbox.run(&delete).await?;
        self.gaps.record_deleted(positions);
        Ok(())
    }

    async fn stop(&mut self, refusals: &[Refusal]) -> Result<(), BoxError> {
        for refusal in refusals {
            let values = (&refusal.topic, &refusal.key, refusal.position, &refusal.reason);
            with_timeout(TIMEOUT, self.outbox.connection.exec_drop(STOP, values)).await?;
        }
        Ok(())
    }

    async fn count_stopped(&mut self) -> Result<u64, BoxError> {
        self.outbox.value(COUNT_STOPPED).await
    }
}

impl MariaDbStore {
    /// Drops the gaps of rolled back transactions and deleted rows. Returns the rows in the remaining gaps. The gaps from position `newest`
    /// on were created by the last read.
    async fn read_gaps(&mut self, newest: i64) -> Result<Vec<GapRow>, BoxError> {
        let mut found = self.read_gaps_from(i64::MIN).await?;
        // A large open transaction would otherwise keep all later gaps from being dropped.
        if found.len() == OPEN_ROWS && found.last().is_some_and(|(position, ..)| *position < newest) {
            found.extend(self.read_gaps_from(newest).await?);
        }
        self.gaps.merge();
        Ok(found)
    }

    /// Like [`read_gaps`](Self::read_gaps), for the gaps from this position on, limited to one query.
    async fn read_gaps_from(&mut self, first: i64) -> Result<Vec<GapRow>, BoxError> {
        let Some(gaps) = self.gaps.gaps_from(first) else {
            return Ok(Vec::new());
        };
        // Applies only to the next statement, which then also sees uncommitted rows.
        self.outbox
            .run("set transaction isolation level read uncommitted")
            .await?;
        let find = format!(
            "select position, aggregatetype, aggregateid from unanimo_outbox where {gaps} order by position limit {OPEN_ROWS}"
        );
        let found: Vec<GapRow> = self.outbox.rows(&find).await?;
        let existing: Vec<i64> = found.iter().map(|(position, ..)| *position).collect();
        let last = existing.get(OPEN_ROWS - 1).copied().unwrap_or(i64::MAX);
        self.gaps.keep(&existing, first..=last);
        Ok(found)
    }
}

impl MariaDbOutbox {
    /// Creates a table that is missing.
    async fn create(&mut self, table: &Table) -> Result<(), BoxError> {
        let name = table.name;
        let find = format!("select 1 from {name} limit 1");
        let Err(error) = self.run(&find).await else {
            return Ok(());
        };
        match error.downcast_ref::<mysql_async::Error>() {
            Some(mysql_async::Error::Server(refusal)) if refusal.code == NO_TABLE => {}
            _ => return Err(error),
        }
        for statement in table.statements {
            if let Err(error) = self.run(statement).await {
                let (error, statements) = (error_chain(&*error), table.statements.join(";\n"));
                return Err(format!(
                    "cannot create the table {name}: {error}. Run as an administrator:\n{statements};"
                )
                .into());
            }
        }
        Ok(())
    }

    /// Returns an error if, on this server, the relay could miss messages, or would send them repeatedly because it cannot delete them.
    async fn check(&mut self) -> Result<(), BoxError> {
        let (may_miss_rows, is_read_only, logs_statements, loses_commits): (bool, bool, bool, bool) =
            self.value(CHECK).await?;
        let problems = [
            (
                matches!(self.connection.server_version(), (10, ..6, _)),
                "the server lacks json_table, so the relay cannot delete messages: use MariaDB 10.6 or later",
            ),
            (
                may_miss_rows,
                "innodb_autoinc_lock_mode is 2, so the relay could miss messages: set it to 1 in the server's configuration, and \
                 restart the server",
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
        if loses_commits {
            tracing::warn!(
                "a power failure of the MariaDB server may undo transactions whose messages were sent: set \
                 innodb_flush_log_at_trx_commit and sync_binlog to 1"
            );
        }
        for (table, probe) in PRIVILEGE_PROBES {
            self.check_privileges(table, probe).await?;
        }
        Ok(())
    }

    async fn check_privileges(&mut self, table: &str, probe: &str) -> Result<(), BoxError> {
        let Err(error) = self.run(probe).await else {
            return Ok(());
        };
        match error.downcast_ref::<mysql_async::Error>() {
            Some(mysql_async::Error::Server(refusal)) if refusal.code == DENIED => {}
            _ => return Err(error),
        }
        let (user, database): (String, String) = self.value("select current_user(), database()").await?;
        let (name, host) = user.rsplit_once('@').unwrap_or((&user, "%"));
        Err(format!(
            "{}. Run as an administrator: grant select, insert, update, delete on `{database}`.{table} to '{name}'@'{host}'",
            error_chain(&*error)
        )
        .into())
    }

    async fn messages(&mut self, positions: &[i64]) -> Result<Vec<OutboxRow>, BoxError> {
        if positions.is_empty() {
            return Ok(Vec::new());
        }
        let find = format!(
            "select position, id, aggregatetype, aggregateid, type, payload, cast(unix_timestamp(time) * 1000000 as unsigned), \
             trace_parent, transaction from unanimo_outbox where position in ({}) order by position",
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
        );
        let found: Vec<Columns> = self.rows(&find).await?;
        let message = |columns: Columns| {
            let (position, id, topic, key, kind, payload, microseconds, trace_parent, transaction) = columns;
            let message = Message {
                id,
                source: self.source.clone(),
                topic,
                key,
                kind,
                time: SystemTime::UNIX_EPOCH + Duration::from_micros(microseconds),
                trace_parent,
                transaction,
                payload: payload.unwrap_or_default().into(),
                offset: None,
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

    async fn run(&mut self, statement: &str) -> Result<(), BoxError> {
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

/// Whether a gap has a row that precedes a message of the same key, and that is not in `invisible_rows` yet. Updates that set. Each such
/// row causes only one reread, because a service that writes to the table without this library may leave the row uncommitted for a long
/// time.
fn must_reread(invisible_rows: &mut HashSet<i64>, rows: &[OutboxRow], gap_rows: &[GapRow]) -> bool {
    // The highest position of each key.
    let last: HashMap<(&str, &str), i64> = rows
        .iter()
        .map(|OutboxRow { position, message }| ((&*message.topic, &*message.key), *position))
        .collect();
    let earlier = gap_rows
        .iter()
        .filter(|(position, topic, key)| last.get(&(&**topic, &**key)).is_some_and(|last| position < last));
    let before = replace(invisible_rows, earlier.map(|(position, ..)| *position).collect());
    !invisible_rows.is_subset(&before)
}

/// A text as an SQL literal, in hexadecimal digits, so that nothing in it needs escaping.
fn literal(text: &str) -> String {
    format!("_utf8mb4 x'{}'", hex::encode(text))
}

fn list(positions: &[i64]) -> String {
    let positions: Vec<String> = positions.iter().map(i64::to_string).collect();
    positions.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::relay::queues::tests::row;

    #[test]
    fn an_earlier_message_of_the_same_key_is_detected() {
        let rows = ["a2", "b5", "a7"].map(row);
        let is_detected = |position: i64, topic: &str, key: &str| {
            let gap_rows = [(position, topic.to_owned(), key.to_owned())];
            must_reread(&mut HashSet::new(), &rows, &gap_rows)
        };
        assert!(is_detected(6, "orders", "a") && is_detected(4, "orders", "b"));
        assert!(
            !is_detected(6, "orders", "b") && !is_detected(6, "full", "a") && !is_detected(6, "orders", "c")
        );
    }

    #[test]
    fn each_missed_message_causes_one_reread() {
        let rows = ["b5", "a7"].map(row);
        let gap_row = |position: i64, key: &str| (position, "orders".to_owned(), key.to_owned());
        let uncommitted = gap_row(6, "a");
        let both = [gap_row(4, "b"), uncommitted.clone()];
        let mut missed = HashSet::new();
        assert!(must_reread(&mut missed, &rows, &[uncommitted]));
        assert!(
            must_reread(&mut missed, &rows, &both),
            "a second missed message must cause another reread"
        );
        assert!(!must_reread(&mut missed, &rows, &both));
    }
}
