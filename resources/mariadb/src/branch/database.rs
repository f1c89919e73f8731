//! The common part of reservations and XA branches: the pools and their SQL transactions, takeover from
//! earlier runs, and marks (rows that prove that a branch was committed).

use std::sync::Arc;
use std::time::Duration;

use mysql_async::prelude::{FromRow, FromValue};
use mysql_async::{Params, Row};
use tokio::time::{Instant, timeout, timeout_at};
use unanimo_core::Reason;
use unanimo_participant::database::{
    DecisionQueue, EarlierRuns, HoldExpiry, interactive_transaction, queue_deadline,
};
use unanimo_participant::{Preparation, ResourceError, TransactionId};
use unanimo_sql::loan::mariadb::READ_ONLY_SESSION;
use unanimo_sql::mariadb::target::{ConnectionError, Target};

use super::branches::{Branches, Call};
use super::table;
use crate::connections::failure::{
    Failure, TIMEOUT, statement_timed_out, try_with_timeout, unavailable, with_timeout,
};
use crate::connections::kill::end_connections;
use crate::connections::pool::{ParticipantDialer, Pool};
use crate::connections::session::{BEGIN, ROLLBACK, Session};
use crate::flavor::{Flavor, YEAR};
use crate::journal::{JournalView, tables};
use crate::names::{Incarnation, Names};
use crate::options::MariaDbOptions;

/// Upper limit for configured timeouts: the server accepts a year at most, and `Duration::MAX` overflows an
/// instant.
const MAX_TIMEOUT: Duration = Duration::from_secs(YEAR as u64);

/// The lock timeouts of the connections for decisions and holds.
pub(crate) const DECISION_LOCK_TIMEOUTS: &str = "innodb_lock_wait_timeout = 10, lock_wait_timeout = 10";

/// Maximum marks that one statement deletes.
pub(crate) const BATCH: u64 = 10_000;

/// A row of `XA RECOVER`: the format, the lengths of the two parts of the id, and these parts.
pub(crate) type XaRow = (i64, usize, usize, Vec<u8>);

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
    names: Names,
    target: Arc<Target>,
    branches: Branches,
    /// Connections for operations.
    operations: Pool,
    /// Connections for decisions. A pool shared with operations could deadlock: operations could occupy every
    /// connection while they wait for locks that only a decision releases.
    finishing: Pool,
    /// Used only with reservations.
    decision_queue: DecisionQueue,
    /// Connections for holds. A separate pool, so that customers cannot starve transactions of connections.
    holds: Pool,
    /// Maximum connections of this process if it offers holds.
    connections_with_holds: usize,
    operation_timeout: Duration,
    /// The journal in the database. Used only by a participant without a data folder.
    journal: JournalView,
    earlier_runs: EarlierRuns,
    hold_expiry: HoldExpiry,
}

impl Database {
    pub(crate) fn new(
        options: &MariaDbOptions,
        names: Names,
        target: Arc<Target>,
        promises: Promises,
    ) -> Self {
        let [lock, idle] = [options.lock_timeout, options.idle_timeout]
            .map(|timeout| timeout.min(MAX_TIMEOUT).as_secs_f64().ceil() as u64);
        let flavor = names.flavor;
        // Autocommit is off because a deadlock ends the SQL transaction, and autocommit would then commit
        // each later statement of the operation.
        let operations = format!(
            "set autocommit = 0, {}, {}",
            flavor.lock_timeouts(lock),
            flavor.idle_timeout(idle)
        );
        // Without autocommit, the server refuses to end an XA branch that another connection has prepared.
        let autocommit = u8::from(matches!(promises, Promises::Prepared));
        // The idle timeout releases the row locks if this machine fails. Holds keep the server's isolation
        // level, because they run the same `reserve` as operations, which may rely on gap locks.
        let holds = format!(
            "set autocommit = {autocommit}, {DECISION_LOCK_TIMEOUTS}, {}",
            flavor.idle_timeout(TIMEOUT.as_secs())
        );
        // Read committed takes no gap locks, which would block other reservations.
        let finishing = format!("{holds}; set session transaction isolation level read committed");
        // After a stray commit or rollback a method can write nothing more. In an XA branch the server
        // refuses such an end.
        let access = match promises {
            Promises::Reserved => READ_ONLY_SESSION,
            Promises::Prepared => "do 0",
        };
        let [operations, holds, finishing] =
            [operations, holds, finishing].map(|settings| format!("{settings}; {access}"));
        let pool = |settings, size: usize, runs_operations| {
            let (target, names) = (Arc::clone(&target), names.clone());
            Pool::new(
                ParticipantDialer {
                    target,
                    names,
                    settings,
                    runs_operations,
                },
                size,
            )
        };
        Self {
            branches: Branches::default(),
            holds: pool(holds, options.connections, true),
            connections_with_holds: options.max_connections() + options.connections,
            hold_expiry: HoldExpiry::new(
                options.participant.clone(),
                options.connections,
                options.operation_timeout.min(MAX_TIMEOUT),
                options.sweep_pause,
            ),
            operations: pool(operations, options.connections, true),
            finishing: pool(finishing, options.finishing_connections, false),
            decision_queue: DecisionQueue::new(options.finishing_connections),
            operation_timeout: options.operation_timeout.min(MAX_TIMEOUT),
            journal: JournalView::default(),
            earlier_runs: EarlierRuns::default(),
            names,
            target,
        }
    }

    pub(crate) fn names(&self) -> &Names {
        &self.names
    }

    pub(crate) fn target(&self) -> &Arc<Target> {
        &self.target
    }

    pub(crate) fn branches(&self) -> &Branches {
        &self.branches
    }

    pub(crate) fn journal(&self) -> &JournalView {
        &self.journal
    }

    pub(crate) fn connections_with_holds(&self) -> usize {
        self.connections_with_holds
    }

    pub(crate) fn hold_expiry(&self) -> &HoldExpiry {
        &self.hold_expiry
    }

    pub(crate) fn decision_queue(&self) -> &DecisionQueue {
        &self.decision_queue
    }

    /// The deadline of an operation that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.operation_timeout
    }

    /// Whether the pool for operations [is exhausted](Pool::is_exhausted).
    pub(crate) fn is_exhausted(&self) -> bool {
        self.operations.is_exhausted()
    }

    /// Runs [`Pool::check_login`] on all pools that transactions need.
    pub(crate) async fn check_logins(&self) -> Result<(), ConnectionError> {
        self.finishing.check_login().await?;
        self.operations.check_login().await
    }

    pub(crate) fn close_idle_connections(&self) {
        for pool in [&self.operations, &self.finishing, &self.holds] {
            pool.clear();
        }
    }

    /// Closes the idle connections that decisions do not need.
    fn close_spare_connections(&self) {
        self.operations.clear();
        self.holds.clear();
    }

    /// Opens the SQL transaction of an operation. None if all connections are in use.
    pub(crate) async fn begin(
        &self,
        transaction: TransactionId,
        start: &str,
        deadline: Instant,
    ) -> Result<Option<(Session, Call)>, ResourceError> {
        let begun = self.begin_reading::<Row>(transaction, start, deadline);
        Ok(begun.await?.map(|(session, call, _)| (session, call)))
    }

    /// Like [`begin`](Self::begin), and returns the rows of the only query among the statements.
    pub(crate) async fn begin_reading<R: FromRow + Send + 'static>(
        &self,
        transaction: TransactionId,
        start: &str,
        deadline: Instant,
    ) -> Result<Option<(Session, Call, Vec<R>)>, ResourceError> {
        self.take_over().await?;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let queue_deadline = queue_deadline(deadline, self.operation_timeout);
            let permit = self
                .operations
                .permit_for(interactive_transaction(), queue_deadline);
            let Some(permit) = permit.await else {
                return Ok(None);
            };
            self.decision_queue.admit_reservation(queue_deadline).await?;
            // The deadline does not interrupt a login: the server blocks a host after `max_connect_errors`
            // interrupted handshakes.
            let leased = self.operations.lease(permit, remaining).await;
            let lease = leased.map_err(unavailable)?;
            let is_new = lease.is_new;
            let call = self.branches.call(transaction, lease.id);
            let begun = timeout_at(deadline, Session::begin(lease, start)).await;
            match begun.map_err(|_| self.operation_timed_out())? {
                Ok((session, rows)) => return Ok(Some((session, call, rows))),
                // The server has closed the connection while it was idle, so the transaction has not begun.
                Err(Failure::Unavailable(_)) if !is_new => call.finish(None),
                Err(failure) => return Err(ResourceError::unavailable(failure.into_reason()?)),
            }
        }
    }

    /// Begins an SQL transaction on a connection for decisions, with idempotent statements.
    pub(crate) async fn begin_finishing(&self, start: &str) -> Result<Session, ResourceError> {
        let (session, _) = self.finish_reading::<Row>(start).await?;
        Ok(session)
    }

    /// Runs idempotent statements that leave no transaction open. Returns the rows of the only query among
    /// them.
    pub(crate) async fn execute<R: FromRow + Send + 'static>(
        &self,
        statements: &str,
    ) -> Result<Vec<R>, ResourceError> {
        let (session, rows) = self.finish_reading(statements).await?;
        session.end();
        Ok(rows)
    }

    /// Like [`begin_finishing`](Self::begin_finishing), and returns the rows of the only query among the
    /// statements.
    pub(crate) async fn finish_reading<R: FromRow + Send + 'static>(
        &self,
        start: &str,
    ) -> Result<(Session, Vec<R>), ResourceError> {
        self.take_over().await?;
        self.begin_on(&self.finishing, start).await
    }

    /// Like [`finish_reading`](Self::finish_reading), on a connection for holds.
    pub(crate) async fn begin_hold<R: FromRow + Send + 'static>(
        &self,
        start: &str,
    ) -> Result<(Session, Vec<R>), ResourceError> {
        self.begin_on(&self.holds, start).await
    }

    /// Begins an SQL transaction on a connection of this pool, with idempotent statements. Returns the rows
    /// of the only query among them.
    async fn begin_on<R: FromRow + Send + 'static>(
        &self,
        pool: &Pool,
        start: &str,
    ) -> Result<(Session, Vec<R>), ResourceError> {
        loop {
            let Some(permit) = pool.permit(Instant::now() + TIMEOUT).await else {
                return Err(unavailable(
                    "the connection pool for commits or for holds is exhausted",
                ));
            };
            let lease = match pool.lease(permit, TIMEOUT).await {
                Ok(lease) => lease,
                Err(error) => {
                    // Idle connections of the other pools would otherwise starve decisions until the server's
                    // `wait_timeout`.
                    if error.is_connection_limit() {
                        self.close_spare_connections();
                    }
                    return Err(unavailable(error));
                }
            };
            let is_new = lease.is_new;
            match timeout(TIMEOUT, Session::begin(lease, start)).await {
                Ok(Err(Failure::Unavailable(_))) if !is_new => {}
                Ok(begun) => return Ok(begun?),
                Err(_) => return Err(statement_timed_out()),
            }
        }
    }

    /// Rolls back with these statements. If they fail, kills the connection, so that the server rolls back.
    pub(crate) async fn roll_back(&self, session: Session, statements: &str) -> Result<(), ResourceError> {
        self.roll_back_reading::<Row>(session, statements).await.map(drop)
    }

    /// Like [`roll_back`](Self::roll_back), and returns the rows of the only query among the statements. None
    /// if they failed.
    pub(crate) async fn roll_back_reading<R: FromRow + Send + 'static>(
        &self,
        session: Session,
        statements: &str,
    ) -> Result<Option<Vec<R>>, ResourceError> {
        if let Ok(Ok(rows)) = timeout(TIMEOUT, session.rows(statements)).await {
            session.end();
            return Ok(Some(rows));
        }
        let connection = session.connection_id();
        drop(session);
        self.end_connection(connection).await?;
        Ok(None)
    }

    /// Records that these branches have a call in this session.
    pub(crate) fn calls(&self, batch: impl Iterator<Item = TransactionId>, session: &Session) -> Vec<Call> {
        batch
            .map(|one| self.branches.call(one, session.connection_id()))
            .collect()
    }

    /// The statements that end the SQL transaction of a batch without promises.
    pub(crate) fn rollback_statements(&self, locked: &[TransactionId]) -> String {
        match self.names.shares_journal {
            false => ROLLBACK.to_owned(),
            true => format!("{ROLLBACK}; {}", tables::unlock_branches(&self.names, locked)),
        }
    }

    /// Kills the connections of earlier runs: see [`EarlierRuns::take_over`]. Does nothing if the participant
    /// has no data folder, because its other processes may still be running.
    pub(crate) async fn take_over(&self) -> Result<(), ResourceError> {
        if self.names.shares_journal {
            return Ok(());
        }
        self.earlier_runs.take_over(|| self.end_connections(None)).await
    }

    /// Whether no [`take_over`](Self::take_over) is pending.
    pub(crate) fn has_taken_over(&self) -> bool {
        self.names.shares_journal || self.earlier_runs.has_taken_over()
    }

    /// Kills a connection of this run, and waits until the server has rolled back its open transaction.
    pub(crate) async fn end_connection(&self, connection: u32) -> Result<(), ResourceError> {
        self.end_connections(Some(connection)).await
    }

    /// Runs [`end_connections`] on a new connection. If the pools have used up the connection limit, closes
    /// idle connections, so that the caller's retry can connect.
    async fn end_connections(&self, only: Option<u32>) -> Result<(), ResourceError> {
        let connection = self.target.connect().await.map_err(|error| {
            if error.is_connection_limit() {
                // Closes the connections for decisions last, because other clients could take their slots.
                if !self.operations.has_idle() && !self.holds.has_idle() {
                    self.finishing.clear();
                }
                self.close_spare_connections();
            }
            unavailable(error)
        })?;
        end_connections(connection, &self.names, only).await
    }

    /// Kills the interrupted connections of a participant that was stopped in this process.
    pub(crate) async fn end_interrupted(&self) -> Result<(), ResourceError> {
        for transaction in self.branches.all_interrupted() {
            if let Some(connection) = self.branches.interrupted(transaction) {
                self.end_connection(connection).await?;
                self.branches.remove(transaction);
            }
        }
        Ok(())
    }

    /// Adds a promise of an earlier run. Restores only the entry in memory, because the server has kept the
    /// promise itself.
    pub(crate) async fn restore(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        self.take_over().await?;
        self.branches.insert_earlier(transaction);
        self.earlier_runs.add_unfinished(transaction);
        Ok(())
    }

    /// All prepared XA branches of the participant at the server, each with the incarnation that has prepared
    /// it.
    pub(crate) async fn recover(&self) -> Result<Vec<(TransactionId, Incarnation)>, ResourceError> {
        let rows = self.list_xa_ids().await?;
        let parsed = rows
            .iter()
            .filter_map(|(_, length, _, id)| self.names.parse(id, *length));
        Ok(parsed.collect())
    }

    /// The prepared XA branches of the whole server.
    pub(crate) async fn list_xa_ids(&self) -> Result<Vec<XaRow>, ResourceError> {
        let session = self.begin_finishing("do 0").await?;
        let rows = try_with_timeout(session.rows("xa recover")).await?;
        session.end();
        Ok(rows)
    }

    /// Whether the server has a prepared XA branch of the participant. MySQL lists branches only for a
    /// privileged user, which a service with reservations need not be. There this probes the lock that each
    /// branch keeps on its mark, so no other call may be running.
    pub(crate) async fn has_xa_branches(&self) -> Result<bool, ResourceError> {
        if self.names.flavor == Flavor::MariaDb {
            return Ok(!self.recover().await?.is_empty());
        }
        let session = self.begin_finishing(BEGIN).await?;
        let probed = with_timeout(session.run(&table::lock_marks(&self.names))).await?;
        self.roll_back(session, ROLLBACK).await?;
        match probed {
            Ok(()) => Ok(false),
            Err(failure) if failure.is_busy() => Ok(true),
            Err(failure) => Err(failure.into()),
        }
    }

    /// Promises that have waited for their decision for this many seconds.
    pub(crate) async fn list_overdue_promises(
        &self,
        seconds: u32,
    ) -> Result<Vec<TransactionId>, ResourceError> {
        let rows: Vec<String> = self
            .execute(&tables::select_overdue_promises(&self.names, seconds))
            .await?;
        Ok(rows.iter().filter_map(|row| row.parse().ok()).collect())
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

    /// Increments the commit count in the transaction's mark. This write returns only once the original
    /// commit is durable. Returns false if there is no mark.
    pub(crate) async fn rewrite_mark(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let key = table::key(&self.names, transaction);
        Ok(self.change(table::COUNT_COMMIT, key).await? > 0)
    }

    /// Returns once all earlier commits and rollbacks are durable. Only for a participant with a data folder.
    pub(crate) async fn flush(&self) -> Result<(), ResourceError> {
        self.change(&table::touch(&self.names), Params::Empty)
            .await
            .map(drop)
    }

    /// Deletes the marks of these transactions, because no repeated commit can need them. The first call also
    /// deletes the marks of earlier runs.
    pub(crate) async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        let delete_old_marks = |unfinished: Vec<TransactionId>| async move {
            // Reads without locks first, because a `delete` with this condition would wait for the marks of
            // prepared XA branches.
            let query = table::old_marks(&self.names, &unfinished, BATCH);
            loop {
                let old: Vec<String> = self.read(&query).await?;
                let is_last = (old.len() as u64) < BATCH;
                self.delete_marks(old).await?;
                if is_last {
                    return Ok(());
                }
            }
        };
        self.earlier_runs.clean_up(delete_old_marks).await?;
        let transactions = transactions.iter().map(ToString::to_string).collect();
        self.delete_marks(transactions).await
    }

    async fn delete_marks(&self, transactions: Vec<String>) -> Result<(), ResourceError> {
        if !transactions.is_empty() {
            self.change(&table::delete_marks(&self.names, transactions), Params::Empty)
                .await?;
        }
        Ok(())
    }

    /// Reads the first column of a query.
    pub(crate) async fn read<T: FromValue + Send + 'static>(
        &self,
        query: &str,
    ) -> Result<Vec<T>, ResourceError> {
        let session = self.begin_finishing(BEGIN).await?;
        let rows = try_with_timeout(session.rows(query)).await?;
        try_with_timeout(session.run("commit")).await?;
        session.end();
        Ok(rows)
    }

    /// Runs a statement, and returns the number of rows that it changed.
    pub(crate) async fn change(&self, statement: &str, values: Params) -> Result<u64, ResourceError> {
        let session = self.begin_finishing(BEGIN).await?;
        let changed = try_with_timeout(session.change(statement, values)).await?;
        try_with_timeout(session.run("commit")).await?;
        session.end();
        Ok(changed)
    }

    pub(crate) fn operation_timed_out(&self) -> ResourceError {
        unavailable(format!(
            "the operation took longer than {:?}",
            self.operation_timeout
        ))
    }

    pub(crate) fn exhausted(&self) -> Preparation {
        Reason::busy("all database connections are in use").into()
    }
}
