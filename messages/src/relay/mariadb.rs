//! The outbox in MariaDB or MySQL.
//!
//! The positions of a key are assigned in the order of its commits, but positions of different keys become
//! visible in any order. So each read also covers the [gaps](Gaps) between the positions of earlier reads. A
//! dirty read shows whether a gap has uncommitted rows; if it has none, its transaction was rolled back. If
//! `innodb_autoinc_lock_mode` is 2, that holds only for [settled](SettledPositions) positions, because the
//! server may assign further positions before it has inserted the row of an earlier one.
//!
//! A snapshot may contain a commit but not an earlier one, because transactions may end while the server is
//! collecting the snapshot's list of open transactions. So before messages are returned, the dirty read also
//! looks for earlier messages of their keys.

mod connection;
mod gaps;
mod settled;

use std::collections::{HashMap, HashSet};
use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use unanimo_sql::BoxError;
use unanimo_sql::mariadb::connector::Connector;

use crate::relay::maintenance::{self, Maintenance};
use crate::relay::options::{RelayError, RelayOptions};
use crate::relay::queues::{OutboxRow, Refusal};
use crate::relay::store::{OutboxDatabase, Page, READ_ONLY, Store};
use connection::list;
use gaps::{Gaps, RowUse};
use settled::SettledPositions;

pub(crate) use connection::MariaDbOutbox;

/// Interval between a standby relay's attempts to take over.
const STANDBY_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of checks for rare changes: a switchover, keys that an operator has released, a truncated outbox,
/// and gaps of rolled back transactions.
const CHANGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum bytes of payloads in one read. A larger message is returned alone.
const PAGE_BYTES: u64 = 8 << 20;

/// Maximum rows of open transactions in one look-up.
const OPEN_ROWS: usize = 10_000;

/// `wait_timeout` makes the server close the connection of a dead relay, so that another one takes over.
/// MySQL would answer [`CHECK_CHANGES`] from statistics that are up to a day old.
const SETTINGS: &str = "set session wait_timeout = 30, innodb_lock_wait_timeout = 30 /*!80000 , information_schema_stats_expiry = 0 */; \
     set session transaction isolation level read committed";

/// The lock that allows only one active relay for each database. MySQL has no `md5` from 9.6 on.
const LOCK: &str = "select get_lock(concat('unanimo_outbox/', /*M! md5(database()) */ /*!80000 left(sha2(database(), 256), 32) */), 0)";

/// InnoDB makes a commit visible before its log is on disk, and a crash in between would undo the commit. So
/// before the relay sends messages, it commits a change of its own, which returns only when the log is on
/// disk up to that point. The change is to the relay's own row, because a service may lock any other row for
/// a long time.
const FLUSH: &str = "insert into unanimo_outbox_turns (slot, turns) values (4096, 1) on duplicate key update turns = turns + 1";

/// Reads whether the server is read-only, whether an operator has released a key, and the position of the
/// next message.
const CHECK_CHANGES: &str = "select concat(@@read_only) not in ('0', 'OFF'), exists (select 1 from unanimo_outbox_refused where is_released), \
     (select auto_increment from information_schema.tables where table_schema = database() and table_name = 'unanimo_outbox')";
const DELETE_RELEASED: &str = "delete from unanimo_outbox_refused where is_released";
const COUNT_STOPPED: &str = "select count(*) from unanimo_outbox_refused";

/// The address of an outbox.
#[derive(Clone)]
pub(crate) struct MariaDbDatabase {
    connector: Arc<Connector>,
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
            connector: Arc::new(connector),
            source: options.source.clone(),
        })
    }

    /// Fails only if the server cannot be reached.
    pub(super) async fn prepare_tables(&self) -> Result<(), BoxError> {
        super::leave_to_session(self.connect().await?.prepare_tables().await);
        Ok(())
    }

    pub(crate) async fn connect(&self) -> Result<MariaDbOutbox, BoxError> {
        let mut outbox = MariaDbOutbox::new(self.connector.connect().await?, self.source.clone());
        // Resets server settings that would break the relay: `sql_safe_updates` refuses deletes that use a
        // join, and `max_join_size` refuses each read of a backlog, because the cost estimate ignores
        // `limit`.
        outbox
            .run("set sql_safe_updates = 0, sql_big_selects = 1")
            .await?;
        Ok(outbox)
    }
}

impl Maintenance for MariaDbDatabase {
    async fn maintain(&self, migrates: bool) -> Result<Option<String>, BoxError> {
        let mut outbox = self.connect().await?;
        outbox.run(SETTINGS).await?;
        connection::delete_unlocked_keys(&mut outbox).await?;
        if !migrates {
            return Ok(None);
        }
        outbox.apply_deferred_migrations().await
    }
}

/// A row in a gap: its position, topic and key.
type GapRow = (i64, String, String);

pub(crate) struct MariaDbStore {
    outbox: MariaDbOutbox,
    gaps: Gaps,
    /// None if the server inserts the rows in the order of their positions.
    settled: Option<SettledPositions>,
    next_check: Instant,
    /// The positions of rows that were invisible to the last read's snapshot, although later messages with
    /// the same key were visible.
    invisible_rows: HashSet<i64>,
    _maintenance: AbortOnDropHandle<()>,
}

impl OutboxDatabase for MariaDbDatabase {
    type Store = MariaDbStore;

    async fn open(&self, answered_at: &watch::Sender<Instant>) -> Result<MariaDbStore, BoxError> {
        let mut outbox = self.connect().await?;
        outbox.run(SETTINGS).await?;
        if let Err(error) = outbox.prepare_tables().await {
            // A wrong setting may be the cause, and its error has the remedy.
            connection::check_server(&mut outbox).await?;
            return Err(error);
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
        connection::check_server(&mut outbox).await?;
        let is_interleaved: bool = outbox.value("select @@innodb_autoinc_lock_mode = 2").await?;
        Ok(MariaDbStore {
            outbox,
            gaps: Gaps::default(),
            settled: is_interleaved.then(SettledPositions::default),
            next_check: Instant::now(),
            invisible_rows: HashSet::new(),
            _maintenance: maintenance::start(self.clone()),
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
            // After a switchover only a new connection reaches the primary, whose outbox has the new
            // messages.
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
            if let Some(settled) = &mut self.settled
                && self.gaps.ends_above(settled.last())
            {
                settled.record_probe(self.gaps.after(), &self.outbox.rows(settled::PROBE).await?);
            }
        }
        // The list in the query starts with the empty string, which matches no topic. It is written `x''`,
        // because an `sql_mode` may turn `''` into null.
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
        // Saves the gaps for a possible reread. An empty page is never reread.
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
        // Looks up each row by its key, because a scan would wait for the locked rows of open transactions.
        // Without the hint, MariaDB 11 scans a table of a few rows.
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
        self.outbox.stop(refusals).await
    }

    async fn count_stopped(&mut self) -> Result<u64, BoxError> {
        self.outbox.value(COUNT_STOPPED).await
    }
}

impl MariaDbStore {
    /// Drops the gaps of rolled back transactions and deleted rows. Returns the rows in the remaining gaps.
    /// The gaps from position `newest` on were created by the last read.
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
        let settled = self.settled.as_ref().map_or(i64::MAX, SettledPositions::last);
        self.gaps.keep(&existing, first..=last.min(settled));
        Ok(found)
    }
}

/// Whether a gap has a row that precedes a message of the same key, and that is not in `invisible_rows` yet.
/// Updates that set. Each such row causes only one reread, because a service that writes to the table without
/// this library may leave the row uncommitted for a long time.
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
