//! The inbox, which lets each message take effect once.
//!
//! A broker delivers a message again if its acknowledgement is lost, and a relay sends it again after a
//! crash. So the consumer inserts a row with the message's source and id, its *mark*, in the SQL transaction
//! of the message's effects. The mark commits exactly if the effects do. A later delivery finds the mark, and
//! skips the effects. A concurrent delivery waits for the lock on the mark's row, and then does the same.
//!
//! Marks cannot stay forever, and deleting them one by one would cost as much as writing them. So they go
//! into a ring of daily tables (`tables`), and a table is truncated once its day has left the deduplication
//! window (`windows`). `mark` chooses the tables so that all copies of a message meet in at least one.
//!
//! For a partitioned log, such as Kafka's, the inbox also stores each message's offset in the same
//! transaction (`offsets`). After a restore of the database the consumer then resumes where the effects end.

mod findings;
mod mark;
mod offset_table;
mod offsets;
#[cfg(feature = "transactions")]
mod submit;
mod tables;
mod windows;

use std::sync::Arc;
use std::time::SystemTime;

use metrics::counter;
use unanimo_sql::schema::{CONSUMER, Schema};
use unanimo_sql::{BoxError, Connection, Database, Dialect, Sql, TIMEOUT, limit_server_waits};
use unanimo_values::error_chain;

use crate::message::Message;
pub(crate) use findings::{MarkRow, collect_findings};
pub use mark::Mark;
pub(crate) use mark::{bounded, hash};
pub use offsets::OffsetStore;
#[cfg(feature = "transactions")]
pub use submit::HANDLED;
pub(crate) use tables::table_names;
pub(crate) use windows::late_error;

/// Days for which marks are kept.
const DEFAULT_WINDOW: i64 = 7;
const MAX_WINDOW: i64 = 14;

/// The counter of duplicates. It belongs to the inbox, because a branch of a distributed transaction uses an
/// inbox without a consumer.
pub(crate) const REPEATED: &str = "unanimo_consumer_repeated_total";

/// The messages whose effects a consumer has committed.
///
/// ```no_run
/// # use unanimo_messages::{BoxError, Inbox, Message, Sql};
/// # async fn example(mut sql: impl Sql, message: Message) -> Result<(), BoxError> {
/// let inbox = Inbox::new("billing");
/// if inbox.once(&mut sql, &message).await? {
///     // The effects, in the same SQL transaction.
/// }
/// // Commit, and only then acknowledge the message to the broker.
/// # Ok(()) }
/// ```
///
/// All brokers deliver at least once, even those that promise exactly once. The inbox detects duplicates for
/// seven days after the effects are committed.
#[derive(Clone, Debug)]
pub struct Inbox {
    consumer: Arc<str>,
    window: i64,
    /// The tables that a consumer with this inbox checks before its first message.
    pub(crate) tables: &'static [&'static Schema],
}

static TABLES: [&Schema; 1] = [&CONSUMER];

impl Inbox {
    /// The inbox of a consumer. All processes of the consumer use the same name, which must be unique among
    /// the consumers of this database.
    pub fn new(consumer: &str) -> Self {
        Self {
            consumer: bounded(consumer.to_owned()).into(),
            window: DEFAULT_WINDOW,
            tables: &TABLES,
        }
    }

    /// Keeps marks for this many days after the effects, from 1 to 14, instead of seven. The window has to
    /// cover the latest redelivery by a broker or an operator. All consumers of a database share the tables,
    /// which keep all marks for the longest window. Without a [`Consumer`](crate::Consumer), call
    /// [`clean_up`](Self::clean_up) daily to record this window.
    #[must_use]
    pub fn window(self, days: u8) -> Self {
        Self {
            window: i64::from(days).clamp(1, MAX_WINDOW),
            ..self
        }
    }

    /// The offsets of this consumer, for a subscriber that reads a partitioned log. [`once`](Self::once)
    /// stores the offset of such a message with its effects, so `database` has to be the database that stores
    /// the effects.
    pub fn offsets(&self, database: impl Database) -> OffsetStore {
        OffsetStore::new(Arc::clone(&self.consumer), database)
    }

    /// Marks a message in the SQL transaction of its effects, and returns whether the message is new. If it
    /// is not, an earlier delivery has committed its effects, and the caller can acknowledge it once this
    /// transaction has committed.
    ///
    /// Waits while another delivery of the message is being handled, or is prepared and in doubt. On
    /// PostgreSQL it overrides `synchronous_commit = off` for this transaction, because the broker does not
    /// redeliver an acknowledged message after a crash.
    ///
    /// # Errors
    ///
    /// The server cannot mark the message, or a lock wait has timed out. The transaction must be rolled back,
    /// and can then be retried.
    ///
    /// Or the message has no mark, and its id is a UUID with a time from before the window, so its mark may
    /// have expired. This error does not occur in the task of a [`Consumer`](crate::Consumer)'s handler,
    /// which gets such a message only if an operator has retried it.
    pub async fn once(&self, sql: &mut impl Sql, message: impl Into<Mark>) -> Result<bool, BoxError> {
        let (mark, today): (Mark, _) = (message.into(), mark::day(SystemTime::now()));
        let is_new = self.mark_on(sql, &mark, today).await?;
        if is_new {
            self.refuse_late(&mark)?;
            findings::record_new(&self.consumer, mark, today);
        } else {
            findings::record_duplicate();
            counter!(REPEATED, "consumer" => self.consumer.to_string()).increment(1);
        }
        Ok(is_new)
    }

    /// As [`once`](Self::once), but does not count a duplicate in the metrics.
    pub(crate) async fn mark(&self, sql: &mut impl Sql, mark: &Mark) -> Result<bool, BoxError> {
        self.mark_on(sql, mark, mark::day(SystemTime::now())).await
    }

    async fn mark_on(&self, sql: &mut impl Sql, mark: &Mark, today: i64) -> Result<bool, BoxError> {
        let is_new = self.insert_mark(sql, mark, today).await?;
        // Stores the offset of a duplicate, too: a message that the relay has resent has a new offset.
        if let Some(offset) = mark.offset() {
            offset_table::store(sql, &self.consumer, offset).await?;
        }
        Ok(is_new)
    }

    async fn insert_mark(&self, sql: &mut impl Sql, mark: &Mark, today: i64) -> Result<bool, BoxError> {
        let days = mark.days(today);
        // All deliveries of a message go through their common tables in one order, so concurrent ones wait
        // for each other.
        for table in tables::of_days(sql.dialect(), &days) {
            if !table.add(sql, &self.consumer, mark).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the effects of a message are committed. Waits for deliveries in doubt, as [`once`](Self::once)
    /// does. Probes by inserting the mark; if the message is new, dropping the connection rolls that insert
    /// back.
    pub(crate) async fn has(
        &self,
        mut connection: impl Connection,
        message: &Message,
    ) -> Result<bool, BoxError> {
        connection.begin().await?;
        limit_server_waits(&mut connection, TIMEOUT).await?;
        let is_new = self.mark(&mut connection, &message.into()).await?;
        if !is_new {
            // Commits, to wait until the mark is durable: the caller acknowledges the message next.
            connection.commit().await?;
        }
        Ok(!is_new)
    }

    /// Records this consumer's window as of today, so that a consumer with a shorter window does not delete
    /// its marks. Returns the current day, by the server's clock.
    pub(crate) async fn keep_marks(&self, connection: &mut impl Connection) -> Result<i64, BoxError> {
        // The server's clock is the same for all processes.
        let today = match connection.dialect() {
            Dialect::Postgres => "select floor(extract(epoch from current_timestamp) / 86400)::bigint",
            Dialect::MariaDb => "select unix_timestamp() div 86400",
        };
        let today = connection.query(today, &[]).await?;
        let today = today.first().map_or(0, |row| row.integer(0));
        windows::keep(connection, &self.consumer, self.window, today).await?;
        Ok(today)
    }

    /// Deletes the marks of days that are older than all windows, by truncating their tables. The truncation
    /// can delay only messages whose id has no recent time, because no others are marked in those tables.
    /// Returns the number of truncated tables. A [`Consumer`](crate::Consumer) does this automatically, every
    /// hour.
    ///
    /// # Errors
    ///
    /// A table cannot be truncated: the role lacks the `TRUNCATE` privilege (`DROP` on MariaDB), or another
    /// session holds a lock on it for more than a second. Or the dates of the server and this host differ by
    /// more than a day. The next call retries, and until then the marks stay.
    pub async fn clean_up(&self, connection: &mut impl Connection) -> Result<usize, BoxError> {
        let today = self.keep_marks(connection).await?;
        // Marks go to their tables by this host's clock, so a wrong date at the server would truncate current
        // ones.
        let skew = today.abs_diff(mark::day(SystemTime::now()));
        if skew > 1 {
            return Err(format!(
                "the clocks of the database server and this host differ by {skew} days: correct the wrong one"
            )
            .into());
        }
        let window = windows::longest(connection, today).await?.max(self.window);
        let dialect = connection.dialect();
        let wait = match dialect {
            Dialect::Postgres => "set local lock_timeout = '1s'",
            Dialect::MariaDb => "set lock_wait_timeout = 1",
        };
        // On MariaDB `truncate` commits implicitly.
        let needs_transaction = dialect == Dialect::Postgres;
        let (mut emptied, mut failed) = (0, None);
        for table in tables::expired(dialect, today, window) {
            if connection.query(&table.find_any, &[]).await?.is_empty() {
                continue;
            }
            if needs_transaction {
                connection.begin().await?;
                limit_server_waits(connection, TIMEOUT).await?;
            }
            connection.execute(wait, &[]).await?;
            match connection.execute(&table.truncate, &[]).await {
                Ok(_) => {
                    if needs_transaction {
                        connection.commit().await?;
                    }
                    emptied += 1;
                }
                Err(error) => {
                    connection.rollback().await?;
                    failed = Some(format!("cannot empty {}: {}", table.name, error_chain(&*error)));
                }
            }
        }
        if dialect == Dialect::MariaDb {
            connection.execute("set lock_wait_timeout = default", &[]).await?;
        }
        match failed {
            None => Ok(emptied),
            Some(error) => Err(error.into()),
        }
    }

    pub(crate) fn consumer(&self) -> &str {
        &self.consumer
    }
}
