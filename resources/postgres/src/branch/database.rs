//! The branches of a participant in its database: operations, votes and decisions.

use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures::future::{BoxFuture, OptionFuture, join};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout, timeout_at};
use unanimo_core::{BUSY, Vote};
use unanimo_participant::database::{ExpiredHolds, WrongSetting};
use unanimo_participant::{Durable, Preparation, ResourceError, TransactionId};

use super::branches::{Branch, BranchSession, Branches, Call};
use super::expected_data::ExpectedData;
use super::operation::VoteResult;
use super::session::{PromiseResult, Session};
use super::settings::SessionSettings;
use crate::connections::driver::Driver;
use crate::connections::failure::Failure;
use crate::connections::pool::Pool;
use crate::journal::Journal;
use crate::limits::{Limits, ProcessDemand};
use crate::metrics::Metrics;
use crate::names::Incarnation;
use crate::server::{Server, TIMEOUT};

/// How the server stores a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Promises {
    /// A prepared transaction.
    Prepared,
    /// A row in the table of reservations.
    Reserved,
}

/// The database, as one run of a participant uses it.
pub(crate) struct Database<D: Driver> {
    pub(crate) server: Server,
    pub(crate) branches: Branches<D>,
    pub(crate) metrics: Metrics,
    /// Connections for operations.
    pub(crate) operations: Pool<D>,
    /// Connections for the decisions of a service with reservations. With a common pool there would be a deadlock: all operations may
    /// wait for rows that only a decision releases.
    pub(crate) decisions: Pool<D>,
    /// Connections for holds. A separate pool, so that customers cannot starve transactions of connections.
    pub(crate) holds: Pool<D>,
    /// Set when holds are enabled.
    pub(crate) has_holds: OnceCell<()>,
    pub(crate) expired_holds: ExpiredHolds,
    pub(crate) sweep_pause: Duration,
    /// Set if the server has too few slots for prepared transactions.
    pub(crate) too_few_slots: Option<WrongSetting>,
    pub(crate) limits: Limits,
    pub(crate) demand: ProcessDemand,
    /// The highest number of concurrent processes so far.
    pub(crate) most_processes: AtomicUsize,
    /// Set when the participant starts.
    pub(crate) promises: OnceCell<Promises>,
    /// Settings of the connections for operations.
    pub(crate) settings: SessionSettings,
    pub(crate) operation_timeout: Duration,
    /// The number for the `application_name` of the next connection.
    pub(crate) sessions: AtomicU32,
    /// Whether the participant has no data folder, and several processes may serve it.
    pub(crate) shares_journal: bool,
    pub(crate) journal: Journal,
    /// Set when the connections of earlier runs have ended.
    pub(crate) taken_over: OnceCell<()>,
    /// Transactions that were unfinished at the start.
    pub(crate) unfinished: Mutex<Vec<TransactionId>>,
    pub(crate) expected_data: ExpectedData,
    /// Set when the marks of earlier runs are deleted.
    pub(crate) cleaned_up: OnceCell<()>,
}

impl<D: Driver> Database<D> {
    /// Runs an operation in the SQL transaction of the branch, which stays open after a success.
    ///
    /// The first operation is pipelined after the `begin`. If the `begin` fails because another process has locked the branch, the server
    /// also refuses the operation's statements.
    pub(crate) async fn run(
        &self,
        transaction: TransactionId,
        operation: impl for<'a> FnOnce(&'a mut D::Connection) -> BoxFuture<'a, VoteResult>,
    ) -> Result<Preparation, ResourceError> {
        let deadline = Instant::now() + self.operation_timeout;
        let open = self.branches.take_open(transaction);
        let is_first = open.is_none();
        let begun = match open {
            Some(session) => Some(BranchSession {
                call: self.branches.call(transaction, session.application.clone()),
                session,
                answer: None,
            }),
            None => self.begin_with_operation(transaction, deadline).await?,
        };
        let Some(BranchSession {
            mut session,
            call,
            answer,
        }) = begun
        else {
            return Ok(no(format!("{BUSY} all database connections are in use")));
        };
        // Polls both futures, because the connection returns the replies to the operation only after the reply to the `begin` was read.
        let both = join(OptionFuture::from(answer), operation(session.connection()));
        let (answer, voted) = timeout_at(deadline, both).await.map_err(|_| self.too_slow())?;
        if let Some(answer) = answer {
            let begun = timeout_at(deadline, session.begun(answer)).await;
            session = match begun.map_err(|_| self.too_slow())?? {
                Some(session) => session,
                None => {
                    call.finish(None);
                    return Err(ResourceError::elsewhere());
                }
            };
        }
        let refused = match voted {
            Ok(Vote::Yes) => {
                call.finish(Some(Branch::Open(session)));
                return Ok(Preparation::Yes {
                    redo: self.server.names.incarnation.to_redo(),
                });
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
            Ok(Vote::No { reason }) => Failure::Refused(reason),
            Err(error) => Failure::of::<D>(error),
        };
        refuse(refused, session, call).await
    }

    /// Prepares the transaction. After this the server keeps it through any crash.
    pub(crate) async fn promise(&self, transaction: TransactionId) -> Result<Preparation, ResourceError> {
        let Some(mut session) = self.branches.take_open(transaction) else {
            return Ok(no(format!("{BUSY} its SQL transaction has ended")));
        };
        let call = self.branches.call(transaction, session.application.clone());
        let promised = timeout(TIMEOUT, session.promise(&self.server.names)).await;
        match promised.map_err(|_| ResourceError::unavailable("the server did not prepare in time"))? {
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
            Err(refused) => refuse(refused, session, call).await,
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
        // If the prepared transaction is missing, an earlier call has committed it, or it was rolled back by hand.
        let is_committed =
            self.server.commit(transaction, incarnation).await? || self.server.keep_mark(transaction).await?;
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

    /// Releases all locks and changes of the branch. With a shared journal, promises are left to `roll_back_promise`.
    pub(crate) async fn abort(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if self.shares_journal {
            return self.release(transaction).await;
        }
        if self.roll_back_open(transaction).await {
            return Ok(());
        }
        // A branch without an entry in memory has neither locks nor changes at the server, so most aborts need no round trip.
        if !self.branches.is_known(transaction) {
            return Ok(());
        }
        if let Some(application) = self.branches.interrupted(transaction) {
            self.server.end_connection(&application).await?;
        }
        self.branches.expect_rollback(transaction);
        self.server.roll_back(transaction).await?;
        self.branches.remove(transaction);
        Ok(())
    }

    /// Rolls back the open SQL transaction of a branch. False if there is none, or its connection is lost.
    pub(crate) async fn roll_back_open(&self, transaction: TransactionId) -> bool {
        let Some(session) = self.branches.take_open(transaction) else {
            return false;
        };
        let call = self.branches.call(transaction, session.application.clone());
        let is_rolled_back = matches!(timeout(TIMEOUT, session.rollback()).await, Ok(Ok(())));
        if is_rolled_back {
            call.finish(None);
        }
        is_rolled_back
    }

    /// Ends the connections of earlier runs, once. Called after the participant has locked its data folder. Otherwise a second process
    /// that was started by mistake would end the connections of the first one.
    pub(crate) async fn take_over(&self) -> Result<(), ResourceError> {
        let taken = self
            .taken_over
            .get_or_try_init(|| self.server.end_earlier_starts());
        taken.await.copied()
    }

    /// Adds a promise of an earlier run.
    pub(crate) fn restore(&self, transaction: TransactionId) {
        self.branches.insert_earlier(transaction);
        let mut unfinished = self.unfinished.lock().unwrap_or_else(PoisonError::into_inner);
        unfinished.push(transaction);
    }

    /// All prepared transactions of this participant.
    pub(crate) async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        if !self.shares_journal {
            self.take_over().await?;
        }
        let prepared = self.server.prepared().await?;
        for one in &prepared {
            if one.incarnation != self.server.names.incarnation && !self.shares_journal {
                self.branches.insert_earlier(one.transaction);
            }
        }
        Ok(prepared.into_iter().map(|one| one.transaction).collect())
    }

    /// Deletes the marks of these transactions, because no retried commit can need them. The first call also deletes the marks of
    /// earlier runs.
    pub(crate) async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        if self.shares_journal {
            return self.forget_promises(transactions).await;
        }
        self.cleaned_up
            .get_or_try_init(|| self.delete_old_marks())
            .await?;
        self.expected_data.forget(transactions);
        self.server.delete_marks_of(transactions).await
    }

    async fn delete_old_marks(&self) -> Result<(), ResourceError> {
        let unfinished = self
            .unfinished
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        while self.server.delete_marks(&unfinished).await? {}
        Ok(())
    }

    pub(crate) fn too_slow(&self) -> ResourceError {
        ResourceError::unavailable(format!(
            "the operation took longer than {:?}",
            self.operation_timeout
        ))
    }
}

/// Rolls back a refused operation. If the rollback fails, the result is an error instead of a No: the server may still have locks, so the
/// participant has to abort the branch.
pub(crate) async fn refuse<D: Driver>(
    refused: Failure,
    session: Session<D>,
    call: Call<'_, D>,
) -> Result<Preparation, ResourceError> {
    match refused {
        Failure::Refused(reason) | Failure::Lost(reason) => {
            roll_back(session, call).await?;
            Ok(no(reason))
        }
        Failure::Unavailable(error) => Err(ResourceError::unavailable(error)),
    }
}

/// Calls [`Session::end_reading`], and returns an error after [`TIMEOUT`].
pub(crate) async fn end_reading<D: Driver>(
    session: &mut Session<D>,
) -> Result<Result<(), Failure>, ResourceError> {
    let ended = timeout(TIMEOUT, session.end_reading()).await;
    ended.map_err(ResourceError::unavailable)
}

/// Rolls back, and ends the call. After an error the server may still have locks.
async fn roll_back<D: Driver>(session: Session<D>, call: Call<'_, D>) -> Result<(), ResourceError> {
    let rolled_back = timeout(TIMEOUT, session.rollback()).await;
    rolled_back
        .map_err(ResourceError::unavailable)?
        .map_err(ResourceError::unavailable)?;
    call.finish(None);
    Ok(())
}

pub(crate) fn no(reason: String) -> Preparation {
    Preparation::No { reason }
}
