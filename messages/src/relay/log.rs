//! Follows PostgreSQL's write-ahead log by logical replication, which reports messages as soon as they are
//! committed.
//!
//! The log only triggers reads of the outbox, so no message is lost when the replication fails. Therefore the
//! replication slot is temporary, and the server retains no log files while the relay is down.

use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::task::AbortOnDropHandle;
use unanimo_sql::postgres::connector::Connector;
use unanimo_sql::postgres::replication::{LogEvent, Replication};
use unanimo_sql::postgres::sql::Sql;
use unanimo_sql::{BoxError, with_timeout};
use unanimo_values::Backoff;
use unanimo_values::error_chain;

/// Reads the publication for logical replication of the outbox: its name as a literal for the replication
/// protocol, or null if it is missing; the statement that creates it; and the prefix of replication slots.
/// The publication contains only positions, or whole rows before PostgreSQL 15.
const PUBLICATION: &str = "select \
    (select quote_literal(quote_ident(pubname)) from pg_publication_rel join pg_publication publication on publication.oid = prpubid \
    where prrelid = outbox.oid and pubinsert and starts_with(pubname::text, 'unanimo_outbox') limit 1), \
    format('create publication %I for table %I.%I%s with (publish = ''insert'')', 'unanimo_outbox_' || nspname::text, nspname, relname, \
    case when current_setting('server_version_num')::int >= 150000 then ' (position)' end), \
    'unanimo_outbox_' || outbox.oid::text \
    from pg_class outbox join pg_namespace namespace on namespace.oid = relnamespace where outbox.oid = 'unanimo_outbox'::regclass";

/// Timeout for the start of the replication, which waits for running transactions.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// Creating a slot waits for running transactions, and the server keeps log files until then. The timeout
/// limits this wait, because one of the transactions may be a branch in doubt.
const SET_LOCK_TIMEOUT: &str = "set lock_timeout = '60s'";

/// Interval at which the relay confirms what it has read, so that the server can delete log files.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);

/// Number of confirmations without a reply after which the connection counts as lost.
const MAX_UNANSWERED: u32 = 60;

/// Initial and maximum backoff before the relay restarts the replication.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// Initial and maximum backoff before the relay rereads the outbox, if a transaction that the log has
/// reported is not visible yet.
const INITIAL_REREAD_BACKOFF: Duration = Duration::from_millis(1);
const MAX_REREAD_BACKOFF: Duration = Duration::from_millis(50);

/// Maximum number of queued transactions. Further transactions are not queued: the pending reads find their
/// messages.
const TRANSACTIONS: usize = 1024;

/// Reads `wal_level`, whether it is too low, and the synchronous standbys. From version 19 on the server
/// raises the level when a slot is created.
const SETTINGS: &str = "select current_setting('wal_level'), \
                        current_setting('wal_level') <> 'logical' and current_setting('server_version_num')::int < 190000, \
                        current_setting('synchronous_standby_names')";

/// The committed transactions with messages, as the log reports them.
pub(crate) struct Log {
    committed: mpsc::Receiver<u32>,
    /// Reported transactions that no read has seen. The log reports a transaction before it is visible: with
    /// a synchronous standby, a network round trip earlier.
    unseen: Vec<u32>,
    reread_backoff: Backoff,
    is_followed: Arc<AtomicBool>,
    follower: AbortOnDropHandle<()>,
}

impl Log {
    /// Starts a task that reads the logical replication stream, and retries after failures.
    pub(crate) fn follow(connector: Arc<Connector>) -> Self {
        let (sender, committed) = mpsc::channel(TRANSACTIONS);
        let is_followed = Arc::new(AtomicBool::new(false));
        let follower = Follower {
            connector,
            committed: sender,
            is_followed: Arc::clone(&is_followed),
        };
        Self {
            committed,
            unseen: Vec::new(),
            reread_backoff: Backoff::new(INITIAL_REREAD_BACKOFF, MAX_REREAD_BACKOFF),
            is_followed,
            follower: AbortOnDropHandle::new(tokio::spawn(follower.keep_following())),
        }
    }

    /// Whether new transactions are reported without delay.
    pub(crate) fn is_followed(&self) -> bool {
        self.is_followed.load(Ordering::Relaxed) && !self.follower.is_finished()
    }

    /// Waits until a reported transaction requires a read of the outbox.
    pub(crate) async fn committed(&mut self) {
        if self.unseen.is_empty() {
            self.reread_backoff.reset();
        }
        let delay = self.reread_backoff.next_delay();
        tokio::select! {
            Some(transaction) = self.committed.recv() => self.unseen.push(transaction),
            () = sleep(delay), if !self.unseen.is_empty() => {}
            else => pending().await,
        }
    }

    /// Removes the transactions that are visible to this snapshot, because their messages were read with it.
    pub(crate) fn remove_visible(&mut self, snapshot: &str) {
        while let Ok(transaction) = self.committed.try_recv() {
            self.unseen.push(transaction);
        }
        self.unseen
            .retain(|transaction| !is_visible_in(snapshot, *transaction));
    }
}

/// Whether a committed transaction is visible to a snapshot such as `800:810:803,807`. `transaction` is only
/// the lower 32 bits of the id, as the log reports it.
fn is_visible_in(snapshot: &str, transaction: u32) -> bool {
    let mut parts = snapshot.split(':').skip(1);
    let mut numbers = || {
        let part = parts.next().unwrap_or_default().split(',');
        part.filter_map(|number| Some(number.parse::<u64>().ok()? as u32))
    };
    // The lower 32 bits wrap around.
    let is_before = |end: u32| transaction.wrapping_sub(end).cast_signed() < 0;
    numbers().next().is_some_and(is_before) && !numbers().any(|running| running == transaction)
}

/// The task that reads the logical replication stream.
struct Follower {
    connector: Arc<Connector>,
    committed: mpsc::Sender<u32>,
    is_followed: Arc<AtomicBool>,
}

impl Follower {
    async fn keep_following(self) {
        let (mut backoff, mut reported) = (Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF), String::new());
        loop {
            let Err(error) = self.follow().await;
            if self.is_followed.swap(false, Ordering::Relaxed) {
                backoff.reset();
                reported.clear();
            }
            let error = error_chain(&*error);
            if reported != error {
                tracing::warn!(%error, "logical replication failed; the relay polls the outbox, and retries");
                reported = error;
            }
            sleep(backoff.next_delay()).await;
        }
    }

    async fn follow(&self) -> Result<Infallible, BoxError> {
        let mut log = with_timeout(START_TIMEOUT, start(&self.connector)).await?;
        tracing::info!("logical replication started with a temporary replication slot");
        let mut confirm = interval(CONFIRM_INTERVAL);
        confirm.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut unanswered, mut changes) = (0, Changes::default());
        loop {
            tokio::select! {
                event = log.next() => {
                    unanswered = 0;
                    match event? {
                        LogEvent::Message(message) => {
                            if let Some(transaction) = changes.observe(&message) {
                                // If the queue is full, earlier transactions have already triggered a read.
                                let _ = self.committed.try_send(transaction);
                            }
                        }
                        LogEvent::Progress { is_urgent: true } => log.confirm().await?,
                        LogEvent::Progress { is_urgent: false } => {}
                    }
                }
                _ = confirm.tick() => {
                    // While the server decodes a large transaction, it neither replies nor reports later
                    // transactions, so the relay polls.
                    self.is_followed.store(unanswered == 0, Ordering::Relaxed);
                    if unanswered == MAX_UNANSWERED {
                        return Err("replication connection timed out: no reply for a minute".into());
                    }
                    unanswered += 1;
                    log.confirm().await?;
                }
            }
        }
    }
}

/// Starts the replication of the outbox's changes.
async fn start(connector: &Connector) -> Result<Replication, BoxError> {
    let sql = connector.connect().await?;
    check(&sql).await?;
    let (publication, slot) = publication(&sql).await?;
    drop(sql);
    let mut log = connector.replicate().await.map_err(|error| {
        format!("{error}. The role needs the attribute REPLICATION, and the server a free WAL sender (max_wal_senders)")
    })?;
    let process = log.run("select pg_backend_pid()").await?;
    log.run(SET_LOCK_TIMEOUT).await?;
    let create =
        format!("CREATE_REPLICATION_SLOT {slot}_{process} TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT");
    log.run(&create).await.map_err(|error| {
        format!("cannot create a replication slot, which waits for all running transactions and branches in doubt: {error}")
    })?;
    let start = format!(
        "START_REPLICATION SLOT {slot}_{process} LOGICAL 0/0 (proto_version '1', publication_names {publication})"
    );
    log.run(&start).await?;
    Ok(log)
}

async fn check(sql: &Sql) -> Result<(), BoxError> {
    let settings = sql.query_one(SETTINGS, &[]).await?;
    let (level, is_too_low): (String, bool) = (settings.try_get(0)?, settings.try_get(1)?);
    let standbys: String = settings.try_get(2)?;
    if is_too_low {
        return Err(format!("wal_level is {level}: set it to logical, and restart the server").into());
    }
    // With `*` the server would treat the relay as a synchronous standby, and commits would wait for it.
    if standbys.contains('*') {
        let problem = "so the server would treat the relay as a synchronous standby: name the standbys";
        return Err(format!("synchronous_standby_names is {standbys}, {problem}").into());
    }
    Ok(())
}

/// The publication of the outbox, created if it is missing, and the prefix of the slot's name.
async fn publication(sql: &Sql) -> Result<(String, String), BoxError> {
    let found = sql.query_one(PUBLICATION, &[]).await?;
    let (mut name, create): (Option<String>, String) = (found.try_get(0)?, found.try_get(1)?);
    if name.is_none() {
        sql.client().batch_execute(&create).await.map_err(|error| {
            let error = error_chain(&error);
            format!(
                "cannot create a publication: {error}. Run as the table's owner, with the CREATE privilege on the database:\n{create};"
            )
        })?;
        name = sql.query_one(PUBLICATION, &[]).await?.try_get(0)?;
    }
    let name = name.ok_or("the publication of the outbox is missing")?;
    Ok((name, found.try_get(2)?))
}

/// Decodes the output of the plugin `pgoutput`, which sends transactions one at a time, each after its
/// commit.
#[derive(Debug, Default)]
struct Changes {
    /// The current transaction. None once its first message was reported.
    transaction: Option<u32>,
}

impl Changes {
    /// Processes an event of the plugin. Returns the current transaction's id at its first insert into the
    /// outbox, and otherwise `None`.
    fn observe(&mut self, change: &[u8]) -> Option<u32> {
        match change.first()? {
            // The transaction id follows a position and a time. Before PostgreSQL 15, transactions without
            // messages are reported as well.
            b'B' => {
                let number = change.get(17..21)?.try_into().ok()?;
                self.transaction = Some(u32::from_be_bytes(number));
                None
            }
            b'I' => self.transaction.take(),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[test]
    fn a_snapshot_sees_transactions_that_ended_before_it() {
        let snapshot = "4294967290:4294967300:4294967294,4294967297";
        for (transaction, expected) in [
            (4_294_967_280, true),
            (4_294_967_294, false),
            (4_294_967_295, true),
            // The lower 32 bits of an id that has wrapped around.
            (0, true),
            (1, false),
            (3, true),
            (4, false),
        ] {
            assert_eq!(is_visible_in(snapshot, transaction), expected, "{transaction}");
        }
        assert!(is_visible_in("800:810:", 809) && !is_visible_in("800:810:", 810));
    }

    #[test]
    fn a_transaction_is_reported_once_and_only_with_messages() {
        let begin = |number: u32| [&b"B"[..], &[0; 16], &number.to_be_bytes()].concat();
        let mut changes = Changes::default();
        let log = [
            begin(7),
            b"C".into(),
            begin(8),
            b"R".into(),
            b"I".into(),
            b"I".into(),
        ];
        let reported: Vec<u32> = log.iter().filter_map(|change| changes.observe(change)).collect();
        assert_eq!(reported, [8]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_outbox_is_read_until_a_transaction_is_visible() {
        let (sender, committed) = mpsc::channel(TRANSACTIONS);
        let mut log = Log {
            committed,
            unseen: Vec::new(),
            reread_backoff: Backoff::new(INITIAL_REREAD_BACKOFF, MAX_REREAD_BACKOFF),
            is_followed: Arc::default(),
            follower: AbortOnDropHandle::new(tokio::spawn(pending())),
        };
        let hour = Duration::from_secs(3600);
        assert!(timeout(hour, log.committed()).await.is_err());
        assert!(sender.try_send(805).is_ok());
        for _ in 0..5 {
            assert!(timeout(MAX_REREAD_BACKOFF, log.committed()).await.is_ok());
            log.remove_visible("800:810:805");
        }
        log.remove_visible("806:810:");
        assert!(timeout(hour, log.committed()).await.is_err());
    }
}
