//! Stops a consumer whose database has lost effects that the broker regards as handled.
//!
//! A failover to an asynchronous standby, or a restore, removes the latest commits. The broker does not
//! redeliver their messages, and later messages would build on effects that are missing. A database loses a
//! suffix of its commits, so it is enough to remember the marks of the last few messages, and to look for
//! them: every second, and before the next handler whenever the consumer has had to connect.
//!
//! A missing mark is no proof yet, because a handler may roll back and return `Ok`. It counts as lost if an
//! earlier check has seen it, or if another server answers than before its handler began.
//!
//! The consumer records a loss as a dead letter, which stops all its processes, also after a restart, until
//! an operator drops it. The marks to look for are only in memory, so a loss while no process runs goes
//! unnoticed.
//!
//! After a new connection the check also refuses [tables that are still being copied](crate::copied_tables).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use unanimo_sql::{BoxError, Connection, Database, Dialect, with_default_timeout};

use crate::copied_tables::{LETTER_NUMBERS, refuse_unfinished_copy};
use crate::dead_letters::{Queue, Reason};
use crate::inbox::{Inbox, MarkRow, table_names};
use crate::subscriber::Unreadable;

/// Handlers wait for a check if the last one is older. Behind a pooler a failover may close no connection,
/// but it delays the checks.
const MAX_CHECK_AGE: Duration = Duration::from_secs(3);

const LOST_COMMITS: &str = "the database has lost the effects of acknowledged messages, as in a failover to an asynchronous standby or a \
     restore, so the consumer handles no more. Stop the service, and have the broker replay the messages from before the loss, or \
     accept the loss; then drop the dead letter `lost commits`, which `unanimo messages list` shows";

/// A database that counts its connections, each of which may lead to another server.
pub(super) struct WatchedDatabase<D> {
    database: D,
    connections: Arc<AtomicU64>,
}

impl<D: Database> Database for WatchedDatabase<D> {
    type Connection = D::Connection;

    async fn connect(&self) -> Result<D::Connection, BoxError> {
        let connection = self.database.connect().await?;
        self.connections.fetch_add(1, Ordering::SeqCst);
        Ok(connection)
    }

    async fn owns_sessions(&self) -> Result<bool, BoxError> {
        self.database.owns_sessions().await
    }
}

pub(super) struct DatabaseWatch {
    inbox: Inbox,
    /// Maximum unchecked marks. Concurrent handlers end in another order than they commit, so the last mark
    /// alone is not enough.
    capacity: usize,
    connections: Arc<AtomicU64>,
    history: Mutex<History>,
    /// The latest marks that a check has found. Locked during a check.
    seen: tokio::sync::Mutex<Vec<Commit>>,
}

#[derive(Default)]
struct History {
    unchecked: VecDeque<Commit>,
    /// The number of recorded commits.
    commits: u64,
    /// Identifies the server of the last check.
    server: Arc<str>,
    /// When the last check passed, and the number of connections at its start. None after a failed one.
    passed: Option<(Instant, u64)>,
}

/// The state in which a handler has begun.
#[derive(Clone)]
pub(super) struct HandlerStart {
    commits: u64,
    server: Arc<str>,
}

#[derive(Clone)]
struct Commit {
    row: MarkRow,
    start: HandlerStart,
    /// Counts from 1, in the order in which the handlers have ended.
    number: u64,
}

impl DatabaseWatch {
    /// Also returns the database for the queue whose connections the checks use.
    pub(super) fn new<D>(inbox: &Inbox, database: D, parallel: usize) -> (Self, WatchedDatabase<D>) {
        let connections = Arc::new(AtomicU64::new(0));
        let watch = Self {
            inbox: inbox.clone(),
            capacity: parallel.saturating_mul(2),
            connections: Arc::clone(&connections),
            history: Mutex::default(),
            seen: tokio::sync::Mutex::default(),
        };
        (
            watch,
            WatchedDatabase {
                database,
                connections,
            },
        )
    }

    /// Fails unless the consumer may go on with a message. Runs no statement while the last check is valid.
    pub(super) async fn admit<D: Database>(&self, queue: &Queue<D>) -> Result<HandlerStart, BoxError> {
        if !self.is_checked() {
            let mut seen = self.seen.lock().await;
            if !self.is_checked() {
                self.check_with(queue, &mut seen).await?;
            }
        }
        let history = self.history();
        Ok(HandlerStart {
            commits: history.commits,
            server: Arc::clone(&history.server),
        })
    }

    /// Remembers the marks of a handler that has succeeded.
    pub(super) fn record(&self, start: &HandlerStart, rows: Vec<MarkRow>) {
        let mut history = self.history();
        for row in rows.into_iter().filter(|row| row.is_kept_by(&self.inbox)) {
            history.commits += 1;
            let (start, number) = (start.clone(), history.commits);
            history.unchecked.push_back(Commit { row, start, number });
            if history.unchecked.len() > self.capacity {
                history.unchecked.pop_front();
            }
        }
    }

    /// Checks the database, while handlers continue.
    pub(super) async fn check<D: Database>(&self, queue: &Queue<D>) -> Result<(), BoxError> {
        let mut seen = self.seen.lock().await;
        self.check_with(queue, &mut seen).await
    }

    fn is_checked(&self) -> bool {
        let connections = self.connections.load(Ordering::SeqCst);
        self.history()
            .passed
            .is_some_and(|(at, checked)| checked == connections && at.elapsed() < MAX_CHECK_AGE)
    }

    async fn check_with<D: Database>(
        &self,
        queue: &Queue<D>,
        seen: &mut Vec<Commit>,
    ) -> Result<(), BoxError> {
        // Boxed, because the future of every message would contain this large one.
        let checked = Box::pin(with_default_timeout(self.inspect(queue, seen))).await;
        self.history().passed = checked
            .as_ref()
            .ok()
            .map(|connections| (Instant::now(), *connections));
        checked.map(drop)
    }

    /// Returns the number of connections that the check covers.
    async fn inspect<D: Database>(&self, queue: &Queue<D>, seen: &mut Vec<Commit>) -> Result<u64, BoxError> {
        let letter = Err(Unreadable {
            reason: LOST_COMMITS.to_owned(),
            id: "lost commits".to_owned(),
            ..Unreadable::default()
        });
        // Also fails on a standby, which may only be behind.
        if queue.is_blocked(&letter).await? {
            // The letter stands for this process's losses, too.
            self.forget(seen);
            return Err(LOST_COMMITS.into());
        }
        let mut lease = queue.pool().start().await?;
        let connections = self.connections.load(Ordering::SeqCst);
        if self
            .history()
            .passed
            .is_none_or(|(_, checked)| checked != connections)
        {
            refuse_unfinished_copy(&mut lease.connection, &table_names()).await?;
            LETTER_NUMBERS.catch_up(&mut lease.connection).await?;
        }
        let has_lost = self.has_lost(&mut lease.connection, seen).await?;
        queue.pool().finish(lease).await?;
        if !has_lost {
            return Ok(connections);
        }
        self.history().passed = None;
        let reason = Reason {
            error: LOST_COMMITS,
            attempts: 0,
            backoff: None,
        };
        queue.store_dead_letter(&letter, &reason).await?;
        self.forget(seen);
        tracing::error!(consumer = %self.inbox.consumer(), "{LOST_COMMITS}");
        Err(LOST_COMMITS.into())
    }

    /// Looks for the remembered marks. If none is lost, keeps only those that may have been the last commit.
    async fn has_lost(&self, sql: &mut impl Connection, seen: &mut Vec<Commit>) -> Result<bool, BoxError> {
        seen.retain(|commit| commit.row.is_kept_by(&self.inbox));
        for commit in seen.iter() {
            if !commit.row.exists(sql).await? {
                return Ok(true);
            }
        }
        let unchecked = self.history().unchecked.clone();
        let last = unchecked.back().map_or(0, |commit| commit.number);
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        for commit in unchecked {
            match commit.row.exists(sql).await? {
                true => found.push(commit),
                false => missing.push(commit),
            }
        }
        // Asks last, because behind a pooler the server may change between two statements.
        let server = server_identity(sql).await?;
        if missing.iter().any(|commit| commit.start.server != server) {
            return Ok(true);
        }
        seen.extend(found);
        // A handler that ended before the newest one began has also committed before it.
        let surpassed = seen.last().map_or(0, |newest| newest.start.commits);
        seen.retain(|commit| commit.number > surpassed);
        let mut history = self.history();
        history.unchecked.retain(|commit| commit.number > last);
        history.server = server;
        Ok(false)
    }

    fn forget(&self, seen: &mut Vec<Commit>) {
        seen.clear();
        self.history().unchecked.clear();
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }
}

/// A text that changes at a failover.
async fn server_identity(sql: &mut impl Connection) -> Result<Arc<str>, BoxError> {
    let query = match sql.dialect() {
        Dialect::Postgres => "select extract(epoch from pg_postmaster_start_time())::text",
        Dialect::MariaDb => "select concat(@@hostname, ' ', @@port, ' ', @@server_id)",
    };
    let rows = sql.query(query, &[]).await?;
    Ok(rows
        .first()
        .and_then(|row| row.text(0))
        .unwrap_or_default()
        .into())
}
