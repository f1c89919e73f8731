//! XA branches at the server, from `XA START` to their end.
//!
//! On MariaDB a prepared branch stays attached to its connection: an `XA COMMIT` from another connection
//! fails with error 1397, although `XA RECOVER` lists the branch. If the connection is reset, an `XA COMMIT`
//! from another one returns OK, but commits nothing, and the rows stay locked until the server restarts. So
//! the preparing connection must either end the branch itself, or be closed before another connection ends
//! the branch.
//!
//! MySQL detaches the branch at `XA PREPARE`. Its connection returns to the pool at once, and any connection
//! can end the branch.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use mysql_async::Row;
use tokio::time::{Instant, sleep, timeout_at};
use unanimo_core::{Reason, Vote};
use unanimo_participant::{
    Durable, LockHolder, Preparation, ResourceError, TransactionId, unless_deadlocked,
};
use unanimo_sql::BoxError;
use unanimo_sql::loan::mariadb::{RELEASE_GUARD, SET_GUARD};
use unanimo_sql::mariadb::sql::Sql;

use super::branches::Branch;
use super::database::Database;
use super::lock_holders::LockHolders;
use super::table;
use crate::connections::closing::{CLOSE_TIMEOUT, ClosingConnections, DETACH_DELAY, list_open};
use crate::connections::failure::{Failure, unavailable, with_timeout};
use crate::connections::session::Session;
use crate::flavor::Flavor;
use crate::names::{Incarnation, Redo};

pub(crate) struct XaBranches {
    database: Arc<Database>,
    closing: ClosingConnections,
    lock_holders: LockHolders,
}

impl XaBranches {
    pub(crate) fn new(database: Arc<Database>) -> Self {
        Self {
            database,
            closing: ClosingConnections::default(),
            lock_holders: LockHolders::default(),
        }
    }

    pub(crate) fn database(&self) -> &Arc<Database> {
        &self.database
    }

    /// Runs an operation in the SQL transaction of the branch, which stays open after a success.
    pub(crate) async fn run(
        &self,
        transaction: TransactionId,
        operation: impl FnOnce(Sql) -> BoxFuture<'static, Result<Vote, BoxError>>,
    ) -> Result<Preparation, ResourceError> {
        let deadline = self.database.deadline();
        let open = self.database.branches().take_open(transaction);
        let is_first = open.is_none();
        let (session, call) = match open {
            Some(session) => {
                let call = self
                    .database
                    .branches()
                    .call(transaction, session.connection_id());
                (session, call)
            }
            None => {
                self.detach_one_prepared().await;
                let start = format!("xa start {}; {SET_GUARD}", self.xa_id(transaction));
                match self.database.begin(transaction, &start, deadline).await? {
                    Some(begun) => begun,
                    None => return Ok(self.database.exhausted()),
                }
            }
        };
        let voted = timeout_at(deadline, unless_deadlocked(session.lend(transaction, operation))).await;
        let voted = match voted.map_err(|_| self.database.operation_timed_out())? {
            Ok(voted) => voted,
            Err(deadlock) => {
                // Marks the branch as interrupted, so that the abort ends its waiting statement.
                drop((session, call));
                self.abort(transaction, self.database.names().incarnation).await?;
                return Ok(deadlock.into());
            }
        };
        let refused = match voted {
            Ok(Vote::ReadOnly) if is_first => {
                self.roll_back_open(transaction, session).await?;
                call.finish(None);
                return Ok(Preparation::ReadOnly);
            }
            // The branch cannot commit, and would keep its locks until the next operation or the vote.
            Ok(Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly) if session.may_be_running() => {
                Reason::busy("the operation cancelled a statement in flight, or lost its connection").into()
            }
            Ok(yes @ (Vote::Yes | Vote::YesWith(_))) => {
                call.finish(Some(Branch::Open(session)));
                let redo = Redo::Prepared(self.database.names().incarnation).to_bytes();
                return Ok(Preparation::yes(redo, yes.result().cloned()));
            }
            // Does not roll back, because earlier operations of the branch may have made changes.
            Ok(Vote::ReadOnly) => {
                call.finish(Some(Branch::Open(session)));
                return Ok(Preparation::ReadOnly);
            }
            Ok(Vote::No { reason }) => reason.into(),
            Err(failure) => failure,
        };
        let reason = refused.into_reason()?;
        self.roll_back_open(transaction, session).await?;
        call.finish(None);
        Ok(reason.into())
    }

    pub(crate) async fn lock_holders(
        &self,
        transaction: TransactionId,
    ) -> Result<Vec<LockHolder>, ResourceError> {
        self.lock_holders.of(&self.database, transaction).await
    }

    /// Prepares the branch, which then survives any crash.
    pub(crate) async fn promise(&self, transaction: TransactionId) -> Result<Preparation, ResourceError> {
        let Some(session) = self.database.branches().take_open(transaction) else {
            let reason = Reason::busy("the branch has no open SQL transaction");
            return Ok(reason.into());
        };
        let call = self
            .database
            .branches()
            .call(transaction, session.connection_id());
        let xa_id = self.xa_id(transaction);
        let mark = table::insert_mark(self.database.names(), transaction);
        let prepare = format!("{RELEASE_GUARD}; {mark}; xa end {xa_id}; xa prepare {xa_id}");
        if let Err(failure) = with_timeout(session.run_to_commit(&prepare)).await? {
            let reason = failure.into_reason()?;
            self.roll_back_open(transaction, session).await?;
            call.finish(None);
            return Ok(reason.into());
        }
        match self.database.names().flavor {
            Flavor::MariaDb => {
                call.finish(Some(Branch::Promised(Some(session))));
                // Called after `finish`, which makes this connection closable. An operation may already be
                // waiting for the pool, because it found no connection to close.
                self.detach_one_prepared().await;
            }
            Flavor::MySql => {
                call.finish(Some(Branch::Promised(None)));
                session.end();
            }
        }
        let redo = Redo::Prepared(self.database.names().incarnation).to_bytes();
        Ok(Preparation::Yes { redo })
    }

    /// Commits a promise of this run or an earlier one.
    pub(crate) async fn commit(
        &self,
        transaction: TransactionId,
        incarnation: Incarnation,
    ) -> Result<Durable, ResourceError> {
        let branch = self.database.names().branch(transaction, incarnation);
        if !self.end_directly(transaction, "commit", &branch).await {
            self.end_on_other_connection(transaction, "commit", &branch)
                .await?;
            // If the branch is missing, an earlier call has committed it, or it was rolled back by hand. An
            // OK does not prove the commit either, because a proxy may have reset the connection that
            // prepared the branch. So only the mark proves the commit.
            if !self.database.rewrite_mark(transaction).await? {
                self.database.branches().remove(transaction);
                return Err(ResourceError::promise_lost(format!(
                    "the server has neither the prepared branch {branch} nor its mark"
                )));
            }
        }
        self.database.branches().remove(transaction);
        Ok(Durable::Already)
    }

    /// Releases all locks and changes of the branch. `prepared_by` is used only if the server does not list
    /// the branch.
    pub(crate) async fn abort(
        &self,
        transaction: TransactionId,
        prepared_by: Incarnation,
    ) -> Result<(), ResourceError> {
        if let Some(session) = self.database.branches().take_open(transaction) {
            let call = self
                .database
                .branches()
                .call(transaction, session.connection_id());
            self.roll_back_open(transaction, session).await?;
            call.finish(None);
            return Ok(());
        }
        // A branch without an entry in memory has neither locks nor changes at the server, so most aborts
        // need no round trip.
        if !self.database.branches().is_known(transaction) {
            return Ok(());
        }
        if let Some(connection) = self.database.branches().interrupted(transaction) {
            self.database.end_connection(connection).await?;
        }
        self.database.branches().expect_rollback(transaction);
        let xa_id = self.xa_id(transaction);
        if !self.end_directly(transaction, "rollback", &xa_id).await {
            let mut prepared = self.database.recover().await?.into_iter();
            let listed = prepared.find(|(listed, _)| *listed == transaction);
            // The branch may exist although it is not listed: an earlier attempt may have removed its XA id
            // without rolling it back.
            let prepared_by = listed.map_or(prepared_by, |(_, incarnation)| incarnation);
            let branch = self.database.names().branch(transaction, prepared_by);
            self.end_on_other_connection(transaction, "rollback", &branch)
                .await?;
        }
        // The server does not flush an `XA ROLLBACK`, so after a crash the branch would reappear, with its
        // locks.
        self.database.flush().await?;
        self.database.branches().remove(transaction);
        Ok(())
    }

    /// The XA id of a branch of this run.
    fn xa_id(&self, transaction: TransactionId) -> String {
        self.database
            .names()
            .branch(transaction, self.database.names().incarnation)
    }

    /// Rolls back a branch that is not prepared.
    async fn roll_back_open(
        &self,
        transaction: TransactionId,
        session: Session,
    ) -> Result<(), ResourceError> {
        let xa_id = self.xa_id(transaction);
        // Ignores the error: `XA END` fails if a deadlock has ended the branch, and the rollback still has to
        // run.
        let _ = with_timeout(session.run(&format!("xa end {xa_id}"))).await;
        self.database
            .roll_back(session, &format!("xa rollback {xa_id}"))
            .await
    }

    /// Ends a branch with a single statement whose OK proves the result: on MariaDB that takes the connection
    /// that has prepared the branch. Returns false if this is not possible.
    async fn end_directly(&self, transaction: TransactionId, verb: &str, branch: &str) -> bool {
        let end = format!("xa {verb} {branch}");
        if self.database.names().flavor == Flavor::MySql {
            return self.database.execute::<Row>(&end).await.is_ok();
        }
        let Some(session) = self.database.branches().take_prepared(transaction) else {
            return false;
        };
        let ended = with_timeout(session.run(&end)).await;
        if matches!(ended, Ok(Ok(()))) {
            session.end();
            return true;
        }
        self.close(|| Some(session)).await;
        false
    }

    /// Ends a branch, if it exists, on a connection that did not prepare it. Returns once the branch's row
    /// locks are released.
    async fn end_on_other_connection(
        &self,
        transaction: TransactionId,
        verb: &str,
        branch: &str,
    ) -> Result<(), ResourceError> {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        loop {
            self.wait_until_detached().await?;
            let session = self.database.begin_finishing("do 0").await?;
            match with_timeout(session.run(&format!("xa {verb} {branch}"))).await? {
                Ok(()) | Err(Failure::UnknownBranch) => {}
                Err(failure) => return Err(failure.into()),
            }
            // Neither OK nor `XAER_NOTA` proves that the branch has ended. A live branch keeps its mark
            // locked, so this probes that lock.
            let mark = table::lock_mark(self.database.names(), transaction);
            let is_locked = match with_timeout(session.rows::<u8>(&mark)).await? {
                Ok(_) => false,
                Err(failure) if failure.is_busy() => true,
                Err(failure) => return Err(failure.into()),
            };
            session.end();
            if !is_locked {
                return Ok(());
            }
            let listed = self.database.recover().await?.into_iter();
            let mut names = listed
                .map(|(transaction, incarnation)| self.database.names().branch(transaction, incarnation));
            let cause = match names.any(|listed| listed == branch) {
                _ if self.database.names().flavor == Flavor::MySql => {
                    "another connection is preparing or ending it"
                }
                true => {
                    "the connection that prepared it is still open. If it belongs to another process with this participant's \
                     name, end that process"
                }
                false => {
                    self.reregister_xid(branch).await?;
                    "the server has not detached it from its closed connection yet"
                }
            };
            if Instant::now() > deadline {
                return Err(unavailable(format!("cannot {verb} {branch}: {cause}")));
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Adds a branch to the server's list of XA ids again, after an `XA COMMIT` or `XA ROLLBACK` without
    /// effect has removed it.
    ///
    /// Prepares a second branch with the same id, and closes its connection. The id stays on the list, and
    /// InnoDB drops the second branch, because it has changed nothing. The second branch tries to insert an
    /// existing row: if it did not write at all, the server would answer the next `XA COMMIT` by rolling back
    /// the first branch.
    async fn reregister_xid(&self, branch: &str) -> Result<(), ResourceError> {
        let insert = table::insert_placeholder(self.database.names());
        let session = self.database.begin_finishing(&insert).await?;
        let prepare = format!("xa start {branch}; {insert}; xa end {branch}; xa prepare {branch}");
        if let Err(failure) = with_timeout(session.run(&prepare)).await? {
            return Err(unavailable(failure.into_reason()?));
        }
        self.close(|| Some(session)).await;
        Ok(())
    }

    /// Closes the connection of a promised branch if the pool for operations is exhausted.
    async fn detach_one_prepared(&self) {
        if self.database.is_exhausted() {
            self.close(|| self.database.branches().take_any_prepared()).await;
        }
    }

    /// Waits until the server has detached all branches from their closed connections.
    async fn wait_until_detached(&self) -> Result<(), ResourceError> {
        let closing = self.closing.all();
        if closing.is_empty() {
            return Ok(());
        }
        let list = list_open(&closing);
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while !self.database.read::<u32>(&list).await?.is_empty() {
            if Instant::now() > deadline {
                // Forgets these connections, so that other calls do not wait for them too. Their ids may stay
                // in the process list, because new connections reuse ids after a restart of the server.
                self.closing.remove(&closing);
                return Err(unavailable(format!(
                    "timed out after {CLOSE_TIMEOUT:?} waiting for MariaDB to close the connections {closing:?}"
                )));
            }
            sleep(Duration::from_millis(1)).await;
        }
        sleep(DETACH_DELAY).await;
        self.closing.remove(&closing);
        Ok(())
    }

    /// Closes the connection that `take` removes from a branch.
    async fn close(&self, take: impl FnOnce() -> Option<Session>) {
        if let Some(session) = self.closing.add(take) {
            session.close().await;
        }
    }
}
