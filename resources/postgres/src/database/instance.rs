//! A participant's database during one run. Runs, prepares, commits and aborts branches; reservations share
//! its sessions and checks.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::{timeout, timeout_at};
use unanimo_core::{Cause, Reason, Vote};
use unanimo_participant::database::queries::VoteResult;
use unanimo_participant::database::{
    EarlierRuns, HoldExpiry, LockSnapshot, abort_interrupted, admit_heartbeat,
};
use unanimo_participant::shared_journal::SharedState;
use unanimo_participant::{
    BindingTable, Durable, LockHolder, Preparation, ResourceError, TransactionId, unless_deadlocked,
};
use unanimo_sql::postgres::driver::Driver;

use super::journal_client::JournalClient;
use super::sessions::Sessions;
use crate::branch::branches::{Branch, Branches, Call};
use crate::branch::lock_holders::lock_waits;
use crate::branch::refusal::{end_reading, not_open, pool_exhausted, refuse};
use crate::branch::session::{PromiseResult, ROLLBACK_GRACE, Session};
use crate::checks::bindings::Bindings;
use crate::checks::failover::FailoverCheck;
use crate::checks::other_schemas::list_own_prepared;
use crate::checks::start::StartCheck;
use crate::checks::sweep::PromiseSweep;
use crate::connections::failure::Failure;
use crate::connections::pool::Pool;
use crate::names::Incarnation;
use crate::options::PostgresOptions;
use crate::promise::PromiseKind;
use crate::server::{Server, TIMEOUT};

pub(crate) struct Database<D: Driver> {
    server: Arc<Server>,
    branches: Arc<Branches<D>>,
    start: Arc<StartCheck>,
    sweep: Arc<PromiseSweep<D>>,
    /// None with a shared journal.
    failover: Option<Arc<FailoverCheck<D>>>,
    sessions: Sessions<D>,
    journal: JournalClient<D>,
    earlier_runs: EarlierRuns,
    hold_expiry: HoldExpiry,
    lock_snapshot: LockSnapshot,
}

impl<D: Driver> Database<D> {
    /// Assembles the parts, and spawns the periodic sweep. `checks_client` is as in [`Sessions::new`].
    pub(crate) fn open(
        options: &PostgresOptions,
        server: Arc<Server>,
        start: StartCheck,
        operations: Pool<D>,
        checks_client: bool,
    ) -> Arc<Self> {
        let (branches, start, shares_journal) = (Arc::default(), Arc::new(start), options.shares_journal);
        let sweep = Arc::new(PromiseSweep::new(&server, &branches, &start, shares_journal));
        let failover = (!shares_journal).then(|| Arc::new(FailoverCheck::new(&server, &start, &sweep)));
        let database = Arc::new(Self {
            sessions: Sessions::new(
                options,
                &server,
                &branches,
                failover.clone(),
                operations,
                checks_client,
            ),
            journal: JournalClient::new(&server, &branches, &start, options.operation_timeout),
            earlier_runs: EarlierRuns::default(),
            lock_snapshot: LockSnapshot::default(),
            hold_expiry: HoldExpiry::new(
                options.participant.clone(),
                options.connections,
                options.operation_timeout,
                options.sweep_pause,
            ),
            server,
            branches,
            start,
            sweep,
            failover,
        });
        tokio::spawn(keep_sweeping(Arc::downgrade(&database), options.sweep_pause));
        database
    }

    pub(crate) fn server(&self) -> &Server {
        &self.server
    }

    pub(crate) fn branches(&self) -> &Branches<D> {
        &self.branches
    }

    pub(crate) fn sessions(&self) -> &Sessions<D> {
        &self.sessions
    }

    pub(crate) fn journal(&self) -> &JournalClient<D> {
        &self.journal
    }

    /// None with a shared journal.
    pub(crate) fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        let failover = self.failover.as_ref()?;
        Some(Arc::new(Bindings::new(&self.server, &self.start, failover)))
    }

    pub(crate) fn earlier_runs(&self) -> &EarlierRuns {
        &self.earlier_runs
    }

    pub(crate) fn hold_expiry(&self) -> &HoldExpiry {
        &self.hold_expiry
    }

    /// Whether the participant has no data folder, and several processes may serve it.
    pub(crate) fn shares_journal(&self) -> bool {
        self.sessions.shares_journal()
    }

    /// See [`StartCheck::start_preparing`].
    pub(crate) async fn start_preparing(&self) -> Result<(), ResourceError> {
        self.start.start_preparing().await
    }

    /// See [`StartCheck::start_reserving`].
    pub(crate) async fn start_reserving(&self) -> Result<(), ResourceError> {
        self.start.start_reserving(self.sessions.decision_pool()).await
    }

    /// Sends a heartbeat, unless this process is locked out, and returns the state that all processes share.
    pub(crate) async fn send_heartbeat(
        &self,
        address: &str,
        kind: PromiseKind,
    ) -> Result<SharedState, ResourceError> {
        admit_heartbeat(self.sessions.check_logins().await, self.journal.has_live_peer()).await?;
        self.journal.read_shared_state(address, kind).await
    }

    /// Creates the table of holds if it is missing, and counts their connections towards the server's limits.
    pub(crate) async fn start_holding(&self) -> Result<(), ResourceError> {
        self.start.prepare_tables(&unanimo_sql::schema::HOLDS).await?;
        self.start
            .count_hold_connections(self.sessions.hold_connections());
        Ok(())
    }

    /// Opens the SQL transaction of a branch without an operation, which locks the branch against other
    /// processes.
    pub(crate) async fn lock(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        let begun = self.sessions.begin(transaction, self.sessions.deadline()).await?;
        let exhausted = || ResourceError::unavailable("all database connections are in use");
        let (session, call) = begun.ok_or_else(exhausted)?;
        call.finish(Some(Branch::Open(session)));
        Ok(())
    }

    /// Runs an operation in the SQL transaction of the branch, which stays open after a success.
    pub(crate) async fn run(
        &self,
        transaction: TransactionId,
        operation: impl for<'a> FnOnce(&'a mut D::Connection) -> BoxFuture<'a, VoteResult>,
    ) -> Result<Preparation, ResourceError> {
        let deadline = self.sessions.deadline();
        let open = self.branches.take_open(transaction);
        let is_first = open.is_none();
        let begun = match open {
            Some(session) => {
                let call = self.branches.call(transaction, session.application.clone());
                Some((session, call))
            }
            None => self.sessions.begin(transaction, deadline).await?,
        };
        let Some((mut session, call)) = begun else {
            return Ok(pool_exhausted());
        };
        let running = async {
            if !is_first {
                session.check_open().await?;
            }
            operation(session.connection()).await
        };
        let voted = timeout_at(deadline, unless_deadlocked(running)).await;
        match voted.map_err(|_| self.sessions.timeout_error())? {
            Ok(voted) => self.conclude(voted, is_first, session, call).await,
            Err(deadlock) => {
                drop((session, call));
                self.give_up(transaction, deadlock).await
            }
        }
    }

    /// Like [`run`](Self::run), for a branch's first operation, if that can start again: see
    /// [`Sessions::begin_with`].
    pub(crate) async fn run_first(
        &self,
        transaction: TransactionId,
        operation: impl for<'a> Fn(&'a mut D::Connection) -> BoxFuture<'a, VoteResult>,
    ) -> Result<Preparation, ResourceError> {
        let deadline = self.sessions.deadline();
        let begun = match unless_deadlocked(self.sessions.begin_with(transaction, deadline, operation)).await
        {
            Ok(begun) => begun?,
            Err(deadlock) => return self.give_up(transaction, deadlock).await,
        };
        match begun {
            Some((session, call, voted)) => self.conclude(voted, true, session, call).await,
            None => Ok(pool_exhausted()),
        }
    }

    /// Votes No for the victim of a deadlock. Its call was dropped, so the abort ends its waiting statement.
    async fn give_up(
        &self,
        transaction: TransactionId,
        deadlock: Reason,
    ) -> Result<Preparation, ResourceError> {
        self.abort(transaction).await?;
        Ok(deadlock.into())
    }

    /// Keeps or ends the SQL transaction after an operation.
    async fn conclude(
        &self,
        voted: VoteResult,
        is_first: bool,
        mut session: Session<D>,
        call: Call<'_, D>,
    ) -> Result<Preparation, ResourceError> {
        let refused = match voted {
            Ok(yes @ (Vote::Yes | Vote::YesWith(_))) => {
                if yes.result().is_some() {
                    session.note_result();
                }
                call.finish(Some(Branch::Open(session)));
                let redo = self.server.names.incarnation.to_redo();
                return Ok(Preparation::yes(redo, yes.result().cloned()));
            }
            // Does not roll back, because earlier operations of the branch may have made changes.
            Ok(Vote::ReadOnly) if !is_first => {
                call.finish(Some(Branch::Open(session)));
                return Ok(Preparation::ReadOnly);
            }
            Ok(Vote::ReadOnly) => match end_reading(&mut session).await? {
                Ok(()) => {
                    call.finish(None);
                    session.end();
                    return Ok(Preparation::ReadOnly);
                }
                Err(failure) => failure,
            },
            Ok(Vote::No { reason }) => Failure::No(reason),
            Err(error) => session.failure(error),
        };
        refuse(&self.server, refused, session, call)
            .await
            .map(Preparation::from)
    }

    /// Returns the vote, unless it is a No or ReadOnly for a transaction that another process may have
    /// reserved or committed: these effects may be the reason for the vote. After a Yes, the promise detects
    /// the repetition.
    pub(crate) async fn check_repetition(
        &self,
        kind: PromiseKind,
        transaction: TransactionId,
        vote: Preparation,
    ) -> Result<Preparation, ResourceError> {
        let needs_check = match vote.reason() {
            // The participant looks the transaction up after a transient No.
            Some(reason) => reason.cause() != Cause::Busy,
            None => !vote.is_yes(),
        };
        if needs_check && self.shares_journal() && self.journal.may_have_effects(kind, transaction).await? {
            return Err(ResourceError::elsewhere());
        }
        Ok(vote)
    }

    /// Prepares the transaction, which then survives any crash.
    pub(crate) async fn promise(&self, transaction: TransactionId) -> Result<Preparation, ResourceError> {
        let Some(mut session) = self.branches.take_open(transaction) else {
            return Ok(not_open().into());
        };
        let call = self.branches.call(transaction, session.application.clone());
        let promised = timeout(TIMEOUT, session.promise(&self.server)).await;
        match promised.map_err(|_| ResourceError::unavailable("timed out preparing the transaction"))? {
            Ok(PromiseResult::Yes) => {
                call.finish(Some(Branch::Promised));
                session.end();
                Ok(Preparation::Yes {
                    redo: self.server.names.incarnation.to_redo(),
                })
            }
            Ok(PromiseResult::ReadOnly) => {
                call.finish(None);
                session.end();
                Ok(Preparation::ReadOnly)
            }
            Err(refused) => refuse(&self.server, refused, session, call)
                .await
                .map(Preparation::from),
        }
    }

    /// Commits a promise of this run or an earlier one.
    pub(crate) async fn commit(
        &self,
        transaction: TransactionId,
        redo: &[u8],
    ) -> Result<Durable, ResourceError> {
        let Some(incarnation) = Incarnation::of_redo(redo) else {
            let error = "unknown redo format: written by another resource manager or a later version";
            return Err(ResourceError::promise_lost(error));
        };
        // If the prepared transaction is missing, an earlier call has committed it, or it was rolled back by
        // hand.
        let is_committed = self.server.commit(transaction, incarnation).await?
            || self.server.rewrite_mark(transaction).await?;
        self.branches.remove(transaction);
        match is_committed {
            true => {
                self.remember_commit(transaction);
                Ok(Durable::Already)
            }
            false => Err(ResourceError::promise_lost(format!(
                "PostgreSQL has neither the prepared transaction {} nor its mark",
                self.server.names.prepared(transaction, incarnation)
            ))),
        }
    }

    /// Releases all locks and changes of the branch. With a shared journal, promises are left to
    /// [`JournalClient::roll_back_promise`].
    pub(crate) async fn abort(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if self.shares_journal() {
            return self.release(transaction).await;
        }
        if self.roll_back_within_grace(transaction).await {
            return Ok(());
        }
        self.abort_with(transaction, self.server.roll_back(transaction))
            .await
    }

    /// Durably aborts a branch of either kind, for a participant with a data folder. `roll_back` ends the
    /// branch's promise at the server, and returns false if there is none.
    pub(crate) async fn abort_with(
        &self,
        transaction: TransactionId,
        roll_back: impl Future<Output = Result<bool, ResourceError>>,
    ) -> Result<(), ResourceError> {
        // A branch without an entry in memory has neither locks nor changes at the server, so most aborts
        // need no round trip.
        if !self.branches.is_known(transaction) {
            return Ok(());
        }
        if let Some(application) = self.branches.interrupted(transaction) {
            self.server.end_connection(&application).await?;
        }
        let may_be_retry = self.branches.expect_rollback(transaction);
        // Only a retry flushes, so that a branch that was never prepared can vote No without waiting for a
        // forced write.
        if !roll_back.await? && may_be_retry {
            self.server.flush().await?;
        }
        self.branches.remove(transaction);
        Ok(())
    }

    /// Rolls back this process's unpromised work for a transaction. A promise is left intact.
    pub(crate) async fn release(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if self.roll_back_within_grace(transaction).await {
            return Ok(());
        }
        self.journal.end_interrupted(transaction).await
    }

    /// Like [`roll_back_open`](Self::roll_back_open), but times out if a statement that the service has
    /// abandoned blocks the rollback. The branch then counts as interrupted.
    async fn roll_back_within_grace(&self, transaction: TransactionId) -> bool {
        timeout(ROLLBACK_GRACE, self.roll_back_open(transaction)).await == Ok(true)
    }

    /// Rolls back the open SQL transaction of a branch. False if there is none, or its connection is lost.
    pub(crate) async fn roll_back_open(&self, transaction: TransactionId) -> bool {
        let Some(session) = self.branches.take_open(transaction) else {
            return false;
        };
        let call = self.branches.call(transaction, session.application.clone());
        let is_rolled_back = session.rollback().await.is_ok();
        if is_rolled_back {
            call.finish(None);
        }
        is_rolled_back
    }

    /// Ends the connections of earlier runs: see [`EarlierRuns::take_over`].
    pub(crate) async fn take_over(&self) -> Result<(), ResourceError> {
        self.earlier_runs
            .take_over(|| self.server.end_earlier_runs())
            .await
    }

    /// Adds a promise of an earlier run. Restores only the entry in memory, because the server has kept the
    /// promise itself.
    pub(crate) async fn restore(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        self.take_over().await?;
        self.branches.insert_earlier(transaction);
        self.earlier_runs.add_unfinished(transaction);
        Ok(())
    }

    /// All prepared transactions of this participant.
    pub(crate) async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        if !self.shares_journal() {
            self.take_over().await?;
        }
        let prepared = list_own_prepared(&self.server).await?;
        for one in &prepared {
            if one.incarnation != self.server.names.incarnation && !self.shares_journal() {
                self.branches.insert_earlier(one.transaction);
            }
        }
        Ok(prepared.into_iter().map(|one| one.transaction).collect())
    }

    /// Deletes the marks of these transactions, because no retried commit can need them. The first call also
    /// deletes the marks of earlier runs.
    pub(crate) async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        if self.shares_journal() {
            return self.journal.forget(PromiseKind::Prepared, transactions).await;
        }
        let delete_old_marks = |unfinished: Vec<TransactionId>| async move {
            while self.server.delete_marks(&unfinished).await? {}
            Ok(())
        };
        self.earlier_runs.clean_up(delete_old_marks).await?;
        self.forget_commits(transactions).await?;
        self.server.delete_marks_of(transactions).await
    }

    /// See [`FailoverCheck::expect_commit`].
    pub(crate) fn remember_commit(&self, transaction: TransactionId) {
        if let Some(failover) = &self.failover {
            failover.expect_commit(transaction);
        }
    }

    /// See [`FailoverCheck::forget`].
    pub(crate) async fn forget_commits(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        match &self.failover {
            Some(failover) => failover.forget(transactions).await,
            None => Ok(()),
        }
    }

    /// The holders of the locks for which the running call of a branch waits. Empty if the call runs in
    /// another process.
    pub(crate) async fn lock_holders(
        &self,
        transaction: TransactionId,
    ) -> Result<Vec<LockHolder>, ResourceError> {
        let query = lock_waits(&self.server, &self.branches);
        self.lock_snapshot.holders(transaction, query).await
    }

    /// See [`abort_interrupted`].
    async fn abort_interrupted(&self) -> Result<(), ResourceError> {
        // With reservations, the participant itself cancels interrupted branches.
        if self.start.reserves() {
            return Ok(());
        }
        let is_interrupted = |one| self.branches.interrupted(one).is_some();
        abort_interrupted(self.branches.all_interrupted(), is_interrupted, |one| {
            self.abort(one)
        })
        .await
    }
}

/// Sweeps until the database is dropped.
async fn keep_sweeping<D: Driver>(database: Weak<Database<D>>, interval: Duration) {
    loop {
        tokio::time::sleep(interval).await;
        let Some(database) = database.upgrade() else {
            return;
        };
        database.sweep.run(interval, database.abort_interrupted()).await;
    }
}
