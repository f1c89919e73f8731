//! Reservations: a promise is an ordinary commit, whose effect the service confirms or cancels after the
//! decision.

mod batch_admission;
mod cancelled_call;
mod confirm_queue;
mod decision;
mod decision_statements;
mod group_commit;
mod holds;
mod journal;
mod steps;
mod store;

use std::sync::Arc;
use std::time::Duration;

use mysql_async::Params;
use serde::de::DeserializeOwned;
use tokio::time::timeout_at;
use unanimo_core::{Reason, Vote};
use unanimo_participant::database::reservations::{self, Request};
use unanimo_participant::database::stray_commit;
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    BindingTable, Bytes, Durable, Preparation, ResourceError, ResourceManager, Settlement, TransactionId,
    parse_operation, refusal_reason,
};
use unanimo_sql::BoxError;
use unanimo_sql::loan::mariadb::RELEASE_GUARD;
use unanimo_sql::mariadb::sql::Sql;

use crate::bindings::Bindings;
use crate::branch::branches::Branch;
use crate::branch::database::Database;
use crate::branch::table;
use crate::connections::failure::{Failure, with_timeout};
use crate::connections::session::BEGIN;
use crate::hold_table;
use crate::metrics::count_stray_commit;
use crate::names::{Names, Redo};
use decision_statements::{DecisionStatements, key};
use group_commit::GroupCommit;
use journal::ReservationJournal;

pub use holds::Holds;

/// A service that reserves the resources of an operation, such as an item of the stock, and confirms or
/// cancels the reservation after the decision.
///
/// Each method runs in a separate SQL transaction, which also records that it has run: a committed method is
/// never repeated, and an uncommitted one leaves no changes. Use an enum if there are several kinds of
/// operations. If `reserve` makes a choice, such as a seat, it has to store the choice in a table of the
/// service, with [`Sql::transaction`] as the key. With [`confirm_linger`](Self::confirm_linger), several
/// confirms share an SQL transaction, as those of all holds in one order do.
pub trait Reservation: Send + Sync + 'static {
    /// An operation of a transaction, as initiators send it.
    ///
    /// The operation is stored, and another version of the service may confirm or cancel it. So deploy a
    /// change to all processes before initiators use it, and give new fields a default. A version that lacks
    /// a field or a variant does not understand the operation, and leaves it to a version that has it.
    ///
    /// The variants of an enum are named operations: with `#[serde(rename_all = "snake_case")]`,
    /// `Debit(Payment)` is what an initiator calls as `"debit"`.
    type Operation: DeserializeOwned + Send + Sync;

    /// Parses an operation. The default is [`parse_operation`], for JSON. For any other format set
    /// `Operation` to `Vec<u8>`, and return the bytes.
    ///
    /// # Errors
    ///
    /// An error is a No. For an operation that is already reserved, its decision or expiry is retried until a
    /// process can parse it.
    fn read(operation: &[u8]) -> Result<Self::Operation, BoxError> {
        Ok(parse_operation(operation)?)
    }

    /// Checks the operation, and reserves its resources, so that no other transaction can use them. All steps
    /// that can fail belong here, and so does the result for the initiator: [`Vote::yes`]. It may run before
    /// the `confirm` of a transaction that has already committed, and may be retried after a No.
    ///
    /// # Errors
    ///
    /// An error is a No: a constraint violation is a refusal, a lock conflict is busy, and any other error is
    /// a failure. Only a refusal makes the library release expired holds, and try again.
    fn reserve(
        &self,
        sql: &mut Sql,
        operation: &Self::Operation,
    ) -> impl Future<Output = Result<Vote, BoxError>> + Send;

    /// Applies the operation's visible effects. Runs at read committed, whatever the server's default, and so
    /// takes no gap locks.
    ///
    /// If the process freezes or is partitioned from the server meanwhile, the server keeps the method's row
    /// locks for 30 s, or until another process of a shared journal fences it.
    ///
    /// # Errors
    ///
    /// The method is retried until it succeeds, because the transaction is committed. It must not commit,
    /// even in a stored procedure. If it does, the branch is set aside for an operator, and no process
    /// repeats the method.
    fn confirm(
        &self,
        sql: &mut Sql,
        operation: &Self::Operation,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Releases the resources that [`reserve`](Self::reserve) has reserved. Runs at read committed, too.
    ///
    /// # Errors
    ///
    /// The method is retried until it succeeds. Like [`confirm`](Self::confirm), it must not commit.
    fn cancel(
        &self,
        sql: &mut Sql,
        operation: &Self::Operation,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Enables group commit: a [`confirm`](Self::confirm) lingers this long, and up to 16 confirms share an
    /// SQL transaction and its forced write. 10 ms is a good start. The default, `None`, gives each confirm
    /// its own SQL transaction. So does MySQL, on which a batch would have to wait for locks.
    ///
    /// Group commit suits a quick `confirm` on rows that are rarely contended, and a service that rarely
    /// refuses:
    ///
    /// - The linger delays the visibility of effects, also to `reserve`, and the answer to an initiator that
    ///   waits for them.
    /// - In a batch, `confirm` gets error 1205 instead of waiting for a lock. After any error the batch rolls
    ///   back, and its confirms run again individually. Batching backs off while batches keep failing.
    /// - The confirms of a batch share a session: each starts in the participant's database and role, but
    ///   sees the variables, temporary tables and prepared statements of the earlier ones.
    /// - A faulty `confirm` affects its whole batch. If it hangs, the batch waits. If it commits, or succeeds
    ///   after a rollback or a deadlock, all branches of the batch are set aside, and the process stops
    ///   batching.
    fn confirm_linger(&self) -> Option<Duration> {
        None
    }
}

/// The resource manager of a service with reservations. Clones share its connections.
pub struct Reservations<R> {
    database: Arc<Database>,
    service: Arc<R>,
    decisions: Arc<Decisions>,
}

/// The state that all decisions of a process share.
struct Decisions {
    statements: DecisionStatements,
    group_commit: GroupCommit,
}

impl<R> Clone for Reservations<R> {
    fn clone(&self) -> Self {
        Self {
            database: Arc::clone(&self.database),
            service: Arc::clone(&self.service),
            decisions: Arc::clone(&self.decisions),
        }
    }
}

impl<R: Reservation> Reservations<R> {
    pub(crate) fn new(database: Arc<Database>, service: R) -> Self {
        Self {
            service: Arc::new(service),
            decisions: Arc::new(Decisions {
                statements: DecisionStatements::new(database.names()),
                group_commit: GroupCommit::new(database.names()),
            }),
            database,
        }
    }

    fn journal(&self) -> ReservationJournal {
        ReservationJournal::new(&self.database)
    }

    async fn reserve(
        &self,
        transaction: TransactionId,
        bytes: Bytes,
        request: &Request<R::Operation>,
    ) -> Result<Preparation, ResourceError> {
        let database = &self.database;
        let shares_journal = database.names().shares_journal;
        if let (Request::Malformed(error), false) = (request, shares_journal) {
            return Ok(refusal_reason(&**error).into());
        }
        let deadline = database.deadline();
        let begun = match shares_journal {
            false => database.begin(transaction, BEGIN, deadline).await?,
            true => self.journal().begin_locked(transaction, deadline).await?,
        };
        let Some((session, call)) = begun else {
            return Ok(database.exhausted());
        };
        let rollback = database.rollback_statements(transaction);
        let mut own = self.steps(&session, transaction);
        let reserving = reservations::steps::reserve(&mut own, transaction, request);
        let voted = timeout_at(deadline, reserving).await;
        let refused = match voted.map_err(|_| database.operation_timed_out())? {
            // The SQL transaction stays open, because the record of the promise and the reservation are
            // committed together.
            Ok(yes @ (Vote::Yes | Vote::YesWith(_))) if shares_journal => {
                call.finish(Some(Branch::Held(session, bytes)));
                let redo = Redo::Reserved.to_bytes();
                return Ok(Preparation::yes(redo, yes.result().cloned()));
            }
            Ok(yes @ (Vote::Yes | Vote::YesWith(_))) => {
                let reservation = table::reservation(database.names(), transaction, &bytes);
                match with_timeout(session.commit(table::RESERVE, reservation)).await? {
                    Ok(()) => {
                        call.finish(Some(Branch::Promised(None)));
                        session.end();
                        let redo = Redo::Reserved.to_bytes();
                        return Ok(Preparation::yes(redo, yes.result().cloned()));
                    }
                    Err(failure) => failure,
                }
            }
            // Releases the guard savepoint, which fails if the operation has committed its changes itself.
            Ok(Vote::ReadOnly) if shares_journal => match with_timeout(session.run(RELEASE_GUARD)).await? {
                Ok(()) => {
                    let (journal, vote) = (self.journal(), Preparation::ReadOnly);
                    return journal.end_unpromised(vote, session, call, transaction).await;
                }
                Err(failure) => failure,
            },
            Ok(Vote::ReadOnly) => {
                match with_timeout(session.run(&format!("{RELEASE_GUARD}; {rollback}"))).await? {
                    Ok(()) => {
                        call.finish(None);
                        session.end();
                        return Ok(Preparation::ReadOnly);
                    }
                    Err(failure) => failure,
                }
            }
            Ok(Vote::No { reason }) => reason.into(),
            Err(failure) => failure,
        };
        let refused = refuse_if_ended(database.names(), transaction, refused);
        match shares_journal {
            false => database.refuse(refused, session, call, &rollback).await,
            true => {
                let reason = refused.into_reason()?;
                self.journal()
                    .end_unpromised(reason.into(), session, call, transaction)
                    .await
            }
        }
    }
}

/// Refuses a `reserve` that has ended its SQL transaction, and tells the operator. No `cancel` follows, so its
/// committed changes stay.
fn refuse_if_ended(names: &Names, transaction: TransactionId, failure: Failure) -> Failure {
    let Failure::Ended = failure else {
        return failure;
    };
    count_stray_commit(&names.participant);
    tracing::error!(
        participant = %names.participant,
        %transaction,
        "a reserve ended its SQL transaction, and is refused: undo the changes that it has committed, and remove its COMMIT, \
         START TRANSACTION or DDL"
    );
    stray_commit().into()
}

impl<R: Reservation> ResourceManager for Reservations<R> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        reservations::prepare(self, transaction, operation).await
    }

    async fn extend(&self, _: TransactionId, _: Bytes, _: Bytes) -> Result<Preparation, ResourceError> {
        let reason = "this service uses reservations and accepts only one operation per transaction; multiple operations and interactive \
                      queries require MariaDb::xa";
        Ok(Reason::not_understood(reason).into())
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let own = match self.database.names().shares_journal {
            false => Redo::Reserved.to_bytes(),
            true => Bytes::new(),
        };
        if redo != own {
            let error = "unknown redo format: written by another resource manager or a later version";
            return Err(ResourceError::promise_lost(error));
        }
        let is_confirmed = self.confirm(transaction).await?;
        self.database.branches().remove(transaction);
        self.decisions.group_commit.forget(transaction);
        if !is_confirmed {
            let missing = "the server has no reservation for the transaction";
            return Err(ResourceError::promise_lost(missing));
        }
        Ok(Durable::Already)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        if self.database.names().shares_journal {
            return match redo.is_some_and(|redo| redo.is_empty()) {
                true => self.cancel(transaction).await,
                false => self.journal().release(transaction).await,
            };
        }
        let branches = self.database.branches();
        // A branch without an entry in memory has neither locks nor changes at the server, so most aborts
        // need no round trip.
        if !branches.is_known(transaction) {
            return Ok(());
        }
        if let Some(connection) = branches.interrupted(transaction) {
            self.database.end_connection(connection).await?;
        }
        branches.expect_rollback(transaction);
        self.cancel(transaction).await?;
        branches.remove(transaction);
        Ok(())
    }

    async fn restore(&self, transaction: TransactionId, _: Bytes) -> Result<(), ResourceError> {
        self.database.restore(transaction).await
    }

    async fn prepared(&self) -> Result<Vec<TransactionId>, ResourceError> {
        if self.database.names().shares_journal {
            return self.database.reservations().await;
        }
        self.database.take_over().await?;
        self.database.end_interrupted().await?;
        if self.database.has_xa_branches().await? {
            return Err(ResourceError::unavailable(
                "an earlier run has left XA branches, which would keep their locks: run the service with MariaDb::xa until all \
                 its transactions have ended",
            ));
        }
        let reservations = self.database.reservations().await?;
        for transaction in &reservations {
            self.database.branches().insert_earlier(*transaction);
        }
        Ok(reservations)
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        match self.database.names().shares_journal {
            false => self.database.forget(transactions).await,
            // The shared journal keeps its rows until their ids are closed.
            true => Ok(()),
        }
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        let names = self.database.names();
        let end = match settlement {
            Settlement::Commit => &self.decisions.statements.confirm,
            Settlement::Abort => &self.decisions.statements.cancel,
        };
        // Both checks are needed: a lost reservation has no stored operation that names its holds, and a
        // reservation of another run may have holds although this run has not enabled them.
        if self.database.hold_expiry().is_enabled() || self.has_promised_holds(transaction).await? {
            let settle = hold_table::settle(names, transaction, settlement);
            self.database.change(&settle, Params::Empty).await?;
        }
        self.database.branches().expect_rollback(transaction);
        if self.database.change(end, key(transaction)).await? == 0 {
            // The commit of an earlier attempt may not be durable yet.
            match names.shares_journal {
                true => _ = self.journal().sync().await?,
                false => self.database.flush().await?,
            }
        }
        self.database.branches().remove(transaction);
        self.decisions.group_commit.forget(transaction);
        Ok(())
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        Some(Arc::new(Bindings(Arc::clone(&self.database))))
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        let shares_journal = self.database.names().shares_journal;
        shares_journal.then(|| Arc::new(self.journal()) as _)
    }
}
