//! The common part of reservations and XA branches: SQL transactions, takeover from earlier runs, and marks.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use mysql_async::Params;
use mysql_async::Row;
use mysql_async::prelude::{FromRow, FromValue};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout, timeout_at};
use unanimo_core::BUSY;
use unanimo_participant::database::ExpiredHolds;
use unanimo_participant::{Preparation, ResourceError, TransactionId};

use super::branches::{Branches, Call};
use super::closing::ClosingConnections;
use crate::connections::connection::Target;
use crate::connections::failure::{BoxError, Failure};
use crate::connections::pool::{NoConnection, Pool};
use crate::connections::session::{BEGIN, Session, Start};
use crate::journal::Journal;
use crate::metrics::Metrics;
use crate::names::Names;
use crate::options::MariaDbOptions;
use crate::table;

/// Timeout of the statements that apply a decision, which wait for the disk. After a timeout the server still completes them, and the next
/// attempt finds their effect.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum marks that one statement deletes.
pub(crate) const BATCH: u64 = 10_000;

/// How the server stores a promise.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Promises {
    /// A row in the table of branches.
    Reserved,
    /// An XA branch.
    Prepared,
}

/// The database, as one run of a participant uses it.
pub(crate) struct Database {
    pub(crate) names: Names,
    pub(crate) branches: Branches,
    pub(crate) metrics: Metrics,
    /// Connections for operations.
    pub(crate) operations: Pool,
    /// Connections for decisions. With a common pool there would be a deadlock: all operations may wait for locks that only a
    /// decision releases.
    pub(crate) finishing: Pool,
    /// Connections for holds. A separate pool, so that customers cannot starve transactions of connections.
    pub(crate) holds: Pool,
    /// Set when holds are enabled.
    pub(crate) has_holds: OnceCell<()>,
    pub(crate) expired_holds: ExpiredHolds,
    pub(crate) sweep_pause: Duration,
    pub(crate) operation_timeout: Duration,
    pub(crate) closing: ClosingConnections,
    /// Used by a participant without a data folder.
    pub(crate) journal: Journal,
    pub(crate) target: Arc<Target>,
    /// Set when the connections of earlier runs have ended.
    pub(crate) taken_over: OnceCell<()>,
    /// Transactions that were unfinished at the start.
    unfinished: Mutex<Vec<TransactionId>>,
    /// Set when the marks of earlier runs are deleted.
    cleaned_up: OnceCell<()>,
}

impl Database {
    pub(crate) fn new(
        options: &MariaDbOptions,
        names: Names,
        target: Arc<Target>,
        promises: Promises,
    ) -> Self {
        let [lock, idle] =
            [options.lock_timeout, options.idle_timeout].map(|timeout| timeout.as_secs_f64().ceil());
        // A deadlock ends the SQL transaction. With autocommit, later statements of the operation would be committed individually.
        let operations = format!(
            "set autocommit = 0, innodb_lock_wait_timeout = {lock}, lock_wait_timeout = {lock}, idle_transaction_timeout = {idle}"
        );
        // Without autocommit, the server refuses to end an XA branch that another connection has prepared.
        let autocommit = u8::from(matches!(promises, Promises::Prepared));
        // Read committed takes no gap locks, which would block other reservations. The idle timeout releases the rows if this machine
        // fails during a decision.
        let finishing = format!(
            "set autocommit = {autocommit}, innodb_lock_wait_timeout = 10, lock_wait_timeout = 10, idle_transaction_timeout = {}, \
             tx_isolation = 'read-committed'",
            TIMEOUT.as_secs()
        );
        let pool =
            |settings, size: usize| Pool::new(Arc::clone(&target), names.clone(), settings, size.max(1));
        Self {
            metrics: Metrics::new(&names.participant),
            branches: Branches::default(),
            holds: pool(finishing.clone(), options.connections),
            has_holds: OnceCell::new(),
            expired_holds: ExpiredHolds::new(options.connections, options.operation_timeout),
            sweep_pause: options.sweep_pause,
            operations: pool(operations, options.connections),
            finishing: pool(finishing, options.finishing_connections),
            operation_timeout: options.operation_timeout,
            closing: ClosingConnections::default(),
            journal: Journal::default(),
            taken_over: OnceCell::new(),
            unfinished: Mutex::default(),
            cleaned_up: OnceCell::new(),
            names,
            target,
        }
    }

    /// Opens the SQL transaction of an operation. None if all connections are in use.
    pub(crate) async fn begin(
        &self,
        transaction: TransactionId,
        start: impl Into<Start<'_>>,
        deadline: Instant,
    ) -> Result<Option<(Session, Call)>, ResourceError> {
        let begun = self.begin_reading::<Row>(transaction, start, deadline);
        Ok(begun.await?.map(|(session, call, _)| (session, call)))
    }

    /// Like [`begin`](Self::begin), and returns the rows of the only query among the statements.
    pub(crate) async fn begin_reading<R: FromRow + Send + 'static>(
        &self,
        transaction: TransactionId,
        start: impl Into<Start<'_>>,
        deadline: Instant,
    ) -> Result<Option<(Session, Call, Vec<R>)>, ResourceError> {
        let start = start.into();
        self.take_over().await?;
        loop {
            let lease = match self.operations.take(self.operation_timeout).await {
                Ok(lease) => lease,
                Err(NoConnection::Busy) => return Ok(None),
                Err(NoConnection::Failed(error)) => return Err(ResourceError::unavailable(error)),
            };
            let is_new = lease.is_new;
            let call = self.branches.call(transaction, lease.id);
            let begun = timeout_at(deadline, Session::begin(lease, start)).await;
            match begun.map_err(|_| self.too_slow())? {
                Ok((session, rows)) => return Ok(Some((session, call, rows))),
                // The server has closed the connection while it was idle, so the transaction has not begun.
                Err(Failure::Unavailable(_)) if !is_new => call.finish(None),
                Err(failure) => return Err(ResourceError::unavailable(failure.into_reason()?)),
            }
        }
    }

    /// Begins an SQL transaction on a connection for decisions, with idempotent statements.
    pub(crate) async fn begin_finishing(
        &self,
        start: impl Into<Start<'_>>,
    ) -> Result<Session, ResourceError> {
        let (session, _) = self.finish_reading::<Row>(start).await?;
        Ok(session)
    }

    /// Runs idempotent statements that leave no transaction open. Returns the rows of the only query among them.
    pub(crate) async fn execute<R: FromRow + Send + 'static>(
        &self,
        statements: &str,
    ) -> Result<Vec<R>, ResourceError> {
        let (session, rows) = self.finish_reading(statements).await?;
        session.end();
        Ok(rows)
    }

    /// Like [`begin_finishing`](Self::begin_finishing), and returns the rows of the only query among the statements.
    pub(crate) async fn finish_reading<R: FromRow + Send + 'static>(
        &self,
        start: impl Into<Start<'_>>,
    ) -> Result<(Session, Vec<R>), ResourceError> {
        let start = start.into();
        self.take_over().await?;
        self.begin_on(&self.finishing, start).await
    }

    /// Begins an SQL transaction on a connection of this pool, with idempotent statements. Returns the rows of the only query among them.
    pub(crate) async fn begin_on<R: FromRow + Send + 'static>(
        &self,
        pool: &Pool,
        start: impl Into<Start<'_>>,
    ) -> Result<(Session, Vec<R>), ResourceError> {
        let start = start.into();
        loop {
            let lease = match pool.take(TIMEOUT).await {
                Ok(lease) => lease,
                Err(NoConnection::Busy) => {
                    return Err(unavailable(
                        "all connections for commits, or for holds, are in use",
                    ));
                }
                Err(NoConnection::Failed(error)) => return Err(unavailable(error)),
            };
            let is_new = lease.is_new;
            match timeout(TIMEOUT, Session::begin(lease, start)).await {
                Ok(Err(Failure::Unavailable(_))) if !is_new => {}
                Ok(begun) => return Ok(begun?),
                Err(_) => return Err(no_answer()),
            }
        }
    }

    /// Rolls back a refused operation with these statements, and returns the No.
    pub(crate) async fn refuse(
        &self,
        failure: Failure,
        session: Session,
        call: Call,
        roll_back: &str,
    ) -> Result<Preparation, ResourceError> {
        let reason = failure.into_reason()?;
        self.roll_back(session, roll_back).await?;
        call.finish(None);
        Ok(Preparation::No { reason })
    }

    /// Rolls back with these statements. If they fail, kills the connection, so that the server rolls back.
    pub(crate) async fn roll_back(&self, session: Session, statements: &str) -> Result<(), ResourceError> {
        let rolled_back = timeout(TIMEOUT, session.run(statements)).await;
        if matches!(rolled_back, Ok(Ok(()))) {
            session.end();
            return Ok(());
        }
        let connection = session.connection_id();
        drop(session);
        self.end_connection(connection).await
    }

    /// Adds a promise of an earlier run.
    pub(crate) fn restore(&self, transaction: TransactionId) {
        self.branches.insert_earlier(transaction);
        let mut unfinished = self.unfinished.lock().unwrap_or_else(PoisonError::into_inner);
        unfinished.push(transaction);
    }

    /// The transactions with a reservation in the table.
    pub(crate) async fn reservations(&self) -> Result<Vec<TransactionId>, ResourceError> {
        if self.names.shares_journal {
            return self.list_overdue_promises(0).await;
        }
        let rows: Vec<String> = self.read(&table::reservations(&self.names)).await?;
        Ok(rows.iter().filter_map(|row| row.parse().ok()).collect())
    }

    /// Whether the transaction's effects are committed.
    pub(crate) async fn has_mark(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let rows: Vec<u8> = self.read(&table::find_mark(&self.names, transaction)).await?;
        Ok(!rows.is_empty())
    }

    /// Counts a repeated commit, and returns when the first commit is durable. False if there was no commit.
    pub(crate) async fn keep_mark(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let key = table::key(&self.names, transaction);
        Ok(self.change(table::COUNT_COMMIT, key).await? > 0)
    }

    /// Deletes the marks of these transactions, because no repeated commit can need them. The first call also deletes the marks of
    /// earlier runs.
    pub(crate) async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.cleaned_up
            .get_or_try_init(|| self.delete_old_marks())
            .await?;
        if !transactions.is_empty() {
            self.change(&table::delete_marks(&self.names, transactions), Params::Empty)
                .await?;
        }
        Ok(())
    }

    async fn delete_old_marks(&self) -> Result<(), ResourceError> {
        let unfinished = self
            .unfinished
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let delete = table::delete_old_marks(&self.names, &unfinished, BATCH);
        while self.change(&delete, Params::Empty).await? == BATCH {}
        Ok(())
    }

    /// Reads the first column of a query.
    pub(crate) async fn read<T: FromValue + Send + 'static>(
        &self,
        query: &str,
    ) -> Result<Vec<T>, ResourceError> {
        let session = self.begin_finishing(BEGIN).await?;
        let rows = answer(session.rows(query)).await?;
        answer(session.run("commit")).await?;
        session.end();
        Ok(rows)
    }

    /// Runs a statement, and returns the number of rows that it changed.
    pub(crate) async fn change(&self, statement: &str, values: Params) -> Result<u64, ResourceError> {
        let session = self.begin_finishing(BEGIN).await?;
        let changed = answer(session.change(statement, values)).await?;
        answer(session.run("commit")).await?;
        session.end();
        Ok(changed)
    }

    pub(crate) fn too_slow(&self) -> ResourceError {
        unavailable(format!(
            "the operation took longer than {:?}",
            self.operation_timeout
        ))
    }

    pub(crate) fn exhausted(&self) -> Preparation {
        Preparation::No {
            reason: format!("{BUSY} all database connections are in use"),
        }
    }
}

/// The result of a statement, or an error after [`TIMEOUT`].
pub(crate) async fn with_timeout<T>(
    statement: impl Future<Output = Result<T, Failure>>,
) -> Result<Result<T, Failure>, ResourceError> {
    timeout(TIMEOUT, statement).await.map_err(|_| no_answer())
}

/// Like [`with_timeout`], but also returns the statement's failure as an error.
pub(crate) async fn answer<T>(
    statement: impl Future<Output = Result<T, Failure>>,
) -> Result<T, ResourceError> {
    Ok(with_timeout(statement).await??)
}

pub(crate) fn no_answer() -> ResourceError {
    unavailable(format!("the server did not answer within {TIMEOUT:?}"))
}

pub(crate) fn unavailable(error: impl Into<BoxError>) -> ResourceError {
    ResourceError::unavailable(error)
}
