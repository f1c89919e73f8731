//! The pools on which the service's own SQL runs, and the `begin` of its SQL transactions.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, Either, maybe_done, select};
use tokio::time::{Instant, timeout, timeout_at};
use unanimo_participant::database::queries::VoteResult;
use unanimo_participant::database::{DecisionQueue, interactive_transaction, queue_deadline};
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::target::ConnectionError;

use super::prepared_watch::PreparedWatch;
use crate::branch::begin::SessionStart;
use crate::branch::branches::{Branches, Call};
use crate::branch::session::Session;
use crate::branch::settings::SessionSettings;
use crate::checks::check::check_durability;
use crate::checks::failover::FailoverCheck;
use crate::connections::failure::Failure;
use crate::connections::pool::{Lease, NoConnection, Pool};
use crate::options::PostgresOptions;
use crate::server::{Server, TIMEOUT};

/// The lock timeout of decisions and holds. The participant retries a decision that times out.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Sessions<D: Driver> {
    server: Arc<Server>,
    branches: Arc<Branches<D>>,
    /// None with a shared journal.
    failover: Option<Arc<FailoverCheck<D>>>,
    operations: Pool<D>,
    prepared_watch: PreparedWatch,
    /// Connections that confirm and cancel reservations. Sharing the operations' pool could deadlock: all
    /// operations may wait for rows that only a decision releases.
    decisions: Pool<D>,
    /// Empty with prepared transactions.
    decision_queue: DecisionQueue,
    /// Connections for holds. A separate pool, so that customers' holds cannot take all connections away from
    /// transactions.
    holds: Pool<D>,
    /// Settings of the connections for operations.
    settings: SessionSettings,
    /// Settings of the connections for decisions and holds. The server checks during a statement that the
    /// client is still connected, because a cancelled call would otherwise keep its locks.
    local_commit_settings: SessionSettings,
    operation_timeout: Duration,
    /// The number for the `application_name` of the next connection.
    next_number: AtomicU32,
    is_read_committed: AtomicBool,
}

/// The session of a branch whose `begin` has been sent.
struct BranchStart<'a, D: Driver, S> {
    session: S,
    call: Call<'a, D>,
    /// Whether the connection was idle before, so that the server may have closed it unnoticed.
    was_idle: bool,
}

impl<D: Driver> Sessions<D> {
    /// `checks_client` is whether the server can detect a dead client during a statement.
    pub(super) fn new(
        options: &PostgresOptions,
        server: &Arc<Server>,
        branches: &Arc<Branches<D>>,
        failover: Option<Arc<FailoverCheck<D>>>,
        operations: Pool<D>,
        checks_client: bool,
    ) -> Self {
        Self {
            server: Arc::clone(server),
            branches: Arc::clone(branches),
            failover,
            decisions: operations.sibling(options.finishing_connections),
            decision_queue: DecisionQueue::new(options.finishing_connections),
            holds: operations.sibling(options.connections).with_low_priority(),
            operations,
            prepared_watch: PreparedWatch::default(),
            settings: SessionSettings {
                lock_timeout: options.lock_timeout,
                idle_timeout: options.idle_timeout,
                checks_client: options.shares_journal && checks_client,
                keeps_statement_timeout: true,
            },
            local_commit_settings: SessionSettings {
                lock_timeout: LOCK_TIMEOUT,
                idle_timeout: TIMEOUT,
                checks_client,
                keeps_statement_timeout: false,
            },
            operation_timeout: options.operation_timeout,
            next_number: AtomicU32::new(0),
            is_read_committed: AtomicBool::new(false),
        }
    }

    /// Overrides the user's isolation level, for escrow, whose batches on the same rows would otherwise fail
    /// each other.
    pub(crate) fn use_read_committed(&self) {
        self.is_read_committed.store(true, Ordering::Relaxed);
    }

    /// The deadline of an operation that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.operation_timeout
    }

    /// The error of an operation that has passed its deadline.
    pub(crate) fn timeout_error(&self) -> ResourceError {
        ResourceError::unavailable(format!(
            "the operation took longer than {:?}",
            self.operation_timeout
        ))
    }

    /// The error of a deadline that has passed before the service's SQL could run.
    fn begin_timeout_error(&self) -> ResourceError {
        ResourceError::unavailable(format!(
            "PostgreSQL did not begin the SQL transaction within {:?}, including the wait for a connection",
            self.operation_timeout
        ))
    }

    pub(super) fn shares_journal(&self) -> bool {
        self.failover.is_none()
    }

    pub(super) fn hold_connections(&self) -> usize {
        self.holds.size()
    }

    pub(super) fn decision_pool(&self) -> &Pool<D> {
        &self.decisions
    }

    pub(crate) fn decision_queue(&self) -> &DecisionQueue {
        &self.decision_queue
    }

    /// Runs [`Pool::check_login`] on all pools that transactions need.
    pub(super) async fn check_logins(&self) -> Result<(), ConnectionError> {
        self.server.check_logins().await?;
        self.decisions.check_login().await?;
        self.operations.check_login().await
    }

    /// Takes a connection for an operation. None if the pool is exhausted.
    async fn take_connection(
        &self,
        transaction: TransactionId,
        deadline: Instant,
    ) -> Result<Option<Lease<D::Connection>>, ResourceError> {
        let queue_deadline = queue_deadline(deadline, self.operation_timeout);
        // Both are cancel-safe.
        let permit = tokio::select! {
            biased;
            permit = self.operations.permit_for(interactive_transaction(), queue_deadline) => permit,
            () = self.prepared_watch.until_prepared(&self.server, transaction), if self.shares_journal() => {
                return Err(ResourceError::elsewhere());
            }
        };
        let Some(permit) = permit else {
            return Ok(None);
        };
        self.decision_queue.admit_reservation(queue_deadline).await?;
        // Probing idle connections gets half of the timeout, so that a dead connection leaves time to open a
        // new one.
        let leasing = self.operations.lease(permit, self.operation_timeout / 2);
        let leased = timeout_at(deadline, leasing).await;
        let leased = leased.map_err(|_| {
            let timeout = self.operation_timeout;
            ResourceError::unavailable(format!(
                "cannot connect to PostgreSQL within {timeout:?}, including the wait for a free connection"
            ))
        })?;
        leased.map(Some).map_err(ResourceError::unavailable)
    }

    /// Opens the SQL transaction of a branch. None if all connections are in use.
    pub(crate) async fn begin(
        &self,
        transaction: TransactionId,
        deadline: Instant,
    ) -> Result<Option<(Session<D>, Call<'_, D>)>, ResourceError> {
        let begun = self.begin_by(transaction, deadline, SessionStart::begin).await?;
        Ok(begun.map(|begun| (begun.session, begun.call)))
    }

    /// Like [`begin`](Self::begin), and runs the branch's first operation without waiting for the reply to
    /// the `begin`, if the driver pipelines. If the `begin` fails, the operation is dropped, and may start
    /// again on another connection.
    pub(crate) async fn begin_with(
        &self,
        transaction: TransactionId,
        deadline: Instant,
        operation: impl for<'a> Fn(&'a mut D::Connection) -> BoxFuture<'a, VoteResult>,
    ) -> Result<Option<(Session<D>, Call<'_, D>, VoteResult)>, ResourceError> {
        while let Some(begun) = self.begin_by(transaction, deadline, SessionStart::send).await? {
            let ((mut session, reply), call) = (begun.session, begun.call);
            let mut running = maybe_done(operation(session.connection()));
            let confirming = async {
                match select(reply, &mut running).await {
                    Either::Left((confirmed, _)) => confirmed,
                    Either::Right(((), reply)) => reply.await,
                }
            };
            let confirmed = timeout_at(deadline, confirming).await;
            let confirmed = confirmed.map_err(|_| self.begin_timeout_error())?;
            if let Ok(true) = confirmed {
                // The operation has no vote after a timeout.
                let _ = timeout_at(deadline, &mut running).await;
            }
            let voted = Pin::new(&mut running).take_output();
            drop(running);
            match confirmed {
                Ok(true) => return Ok(Some((session, call, voted.ok_or_else(|| self.timeout_error())?))),
                Ok(false) => {
                    session.rollback_or_kill(&self.server).await?;
                    call.finish(None);
                    return Err(ResourceError::elsewhere());
                }
                // The connection has probably been closed while it was idle. But the server may have got the
                // operation, whose locks would block its next run.
                Err(Failure::Unavailable(_)) if begun.was_idle => {
                    let application = session.application.clone();
                    drop(session);
                    let ended = timeout_at(deadline, self.server.end_connection(&application)).await;
                    ended.map_err(|_| self.begin_timeout_error())??;
                    call.finish(None);
                }
                Err(failure) => return Err(failure.into()),
            }
        }
        Ok(None)
    }

    /// Takes a connection for a branch, and calls `begin` with it and the key of the branch's lock.
    async fn begin_by<S, F: Future<Output = Result<Option<S>, Failure>>>(
        &self,
        transaction: TransactionId,
        deadline: Instant,
        begin: impl Fn(SessionStart<D>, Option<u64>) -> F,
    ) -> Result<Option<BranchStart<'_, D, S>>, ResourceError> {
        loop {
            let Some(mut lease) = self.take_connection(transaction, deadline).await? else {
                return Ok(None);
            };
            let was_idle = lease.was_idle;
            if let Some(failover) = &self.failover {
                let checked = timeout_at(deadline, failover.check_lease(&mut lease)).await;
                if !checked.map_err(|_| self.begin_timeout_error())?? {
                    continue;
                }
            }
            let mut start = self.start(lease, self.settings, transaction);
            let call = self.branches.call(transaction, start.application.clone());
            let lock = self
                .shares_journal()
                .then(|| self.server.names.lock_key(transaction));
            let beginning = async {
                if start.lease.is_new {
                    check_durability::<D>(&mut start.lease.connection).await?;
                }
                begin(start, lock).await
            };
            match timeout_at(deadline, beginning)
                .await
                .map_err(|_| self.begin_timeout_error())?
            {
                Ok(Some(session)) => {
                    return Ok(Some(BranchStart {
                        session,
                        call,
                        was_idle,
                    }));
                }
                Ok(None) => {
                    call.finish(None);
                    return Err(ResourceError::elsewhere());
                }
                // The server has closed the connection while it was idle, so the transaction has not begun.
                Err(Failure::Unavailable(_)) if was_idle => call.finish(None),
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// Begins the SQL transaction that confirms or cancels a reservation.
    pub(crate) async fn begin_decision(
        &self,
        transaction: TransactionId,
    ) -> Result<Session<D>, ResourceError> {
        self.begin_on(&self.decisions, transaction, None).await
    }

    /// Begins the SQL transaction that makes or releases a hold.
    pub(crate) async fn begin_hold(&self, placeholder: TransactionId) -> Result<Session<D>, ResourceError> {
        self.begin_on(&self.holds, placeholder, self.failover.as_deref())
            .await
    }

    /// Begins an SQL transaction that ends with an ordinary commit, on a connection of this pool.
    async fn begin_on(
        &self,
        pool: &Pool<D>,
        transaction: TransactionId,
        failover: Option<&FailoverCheck<D>>,
    ) -> Result<Session<D>, ResourceError> {
        loop {
            let mut lease = match pool.take(TIMEOUT).await {
                Ok(lease) => lease,
                Err(NoConnection::Busy) => {
                    let error = "the connection pool for confirmations or for holds is exhausted";
                    return Err(ResourceError::unavailable(error));
                }
                Err(NoConnection::Failed(error)) => return Err(ResourceError::unavailable(error)),
            };
            let was_idle = lease.was_idle;
            if let Some(failover) = failover {
                let checked = timeout(TIMEOUT, failover.check_lease(&mut lease)).await;
                if !checked.map_err(ResourceError::unavailable)?? {
                    continue;
                }
            }
            let beginning = self
                .start(lease, self.local_commit_settings, transaction)
                .begin(None);
            match timeout(TIMEOUT, beginning)
                .await
                .map_err(ResourceError::unavailable)?
            {
                Ok(Some(session)) => return Ok(session),
                // Cannot happen: no lock was requested.
                Ok(None) => {}
                // The server has closed the connection while it was idle.
                Err(Failure::Unavailable(_)) if was_idle => {}
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// Chooses the `application_name` for a transaction on this connection. Through a pooler each transaction
    /// gets its own.
    fn start(
        &self,
        lease: Lease<D::Connection>,
        settings: SessionSettings,
        transaction: TransactionId,
    ) -> SessionStart<D> {
        let new = || {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            self.server.names.session(number)
        };
        SessionStart {
            application: lease.application.clone().unwrap_or_else(new),
            lease,
            transaction,
            settings,
            isolation: match self.is_read_committed.load(Ordering::Relaxed) {
                true => " isolation level read committed",
                false => "",
            },
        }
    }
}
