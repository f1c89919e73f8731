//! Reservations: a promise is an ordinary commit, whose effect the service confirms or cancels after the
//! decision.

mod cancelled_call;
mod decision;
mod decision_statements;
mod escrow;
mod holds;
mod journal;
mod reserve;
mod steps;
mod store;

use std::marker::PhantomData;
use std::sync::Arc;

use mysql_async::Params;
use serde::de::DeserializeOwned;
use unanimo_core::{Reason, Vote};
use unanimo_participant::database::reservations::steps::End;
use unanimo_participant::database::reservations::{
    self, BatchEntry, BatchReservation, Batches, ReservationStore as _, Service,
};
use unanimo_participant::database::stray_commit;
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    BindingTable, Bytes, Durable, Preparation, ResourceError, ResourceManager, Settlement, TransactionId,
    parse_operation,
};
use unanimo_sql::BoxError;
use unanimo_sql::mariadb::sql::Sql;

use crate::bindings::Bindings;
use crate::branch::database::Database;
use crate::connections::failure::Failure;
use crate::hold_table;
use crate::metrics::count_stray_commit;
use crate::names::{Names, Redo};
use decision_statements::DecisionStatements;
use journal::ReservationJournal;

pub(crate) use escrow::check_tables;
pub use holds::Holds;

/// A service that reserves the resources of an operation, such as an item of the stock, and confirms or
/// cancels the reservation after the decision.
///
/// Each method runs in a separate SQL transaction, which also records that it has run: a committed method is
/// never repeated, and an uncommitted one leaves no changes. Use an enum if there are several kinds of
/// operations. If `reserve` makes a choice, such as a seat, it has to store the choice in a table of the
/// service, with [`Sql::transaction`] as the key. The confirms of all holds in one order share an SQL
/// transaction. [`BatchReservation`] shares one among the operations of several transactions.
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
}

/// A [`Reservation`] as a service whose batches have one operation.
pub(crate) struct OneAtATime<R>(pub(crate) R);

impl<R: Reservation> BatchReservation<Sql> for OneAtATime<R> {
    type Operation = R::Operation;

    fn read(operation: &[u8]) -> Result<R::Operation, BoxError> {
        R::read(operation)
    }

    async fn reserve(
        &self,
        sql: &mut Sql,
        batch: &[BatchEntry<R::Operation>],
    ) -> Result<Vec<Vote>, BoxError> {
        Ok(vec![self.0.reserve(sql, &batch[0].operation).await?])
    }

    async fn confirm(&self, sql: &mut Sql, batch: &[BatchEntry<R::Operation>]) -> Result<(), BoxError> {
        self.0.confirm(sql, &batch[0].operation).await
    }

    async fn cancel(&self, sql: &mut Sql, batch: &[BatchEntry<R::Operation>]) -> Result<(), BoxError> {
        self.0.cancel(sql, &batch[0].operation).await
    }
}

/// The resource manager of the service `R`, which makes reservations. Clones share its connections.
pub struct Reservations<R> {
    database: Arc<Database>,
    shared: Arc<Shared>,
    service: PhantomData<fn() -> R>,
}

struct Shared {
    service: Service<Sql>,
    batches: Batches,
}

impl<R> Clone for Reservations<R> {
    fn clone(&self) -> Self {
        Self {
            database: Arc::clone(&self.database),
            shared: Arc::clone(&self.shared),
            service: PhantomData,
        }
    }
}

impl<R: 'static> Reservations<R> {
    pub(crate) fn new(database: Arc<Database>, service: Service<Sql>) -> Self {
        let batches = Batches::default();
        Self {
            database,
            shared: Arc::new(Shared { service, batches }),
            service: PhantomData,
        }
    }

    fn journal(&self) -> ReservationJournal<R> {
        ReservationJournal::new(self)
    }
}

/// Refuses a `reserve` that has ended its SQL transaction, and tells the operator. No `cancel` follows, so its
/// committed changes stay.
fn refuse_if_ended(names: &Names, batch: &[TransactionId], failure: Failure) -> Failure {
    let Failure::Ended = failure else {
        return failure;
    };
    count_stray_commit(&names.participant);
    for transaction in batch {
        tracing::error!(
            participant = %names.participant,
            %transaction,
            "a reserve ended its SQL transaction, and is refused: undo the changes that it has committed, and remove its COMMIT, \
             START TRANSACTION or DDL"
        );
    }
    stray_commit().into()
}

impl<R: 'static> ResourceManager for Reservations<R> {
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
        let is_confirmed = reservations::decide(self, transaction, End::Confirm).await?;
        self.database.branches().remove(transaction);
        if !is_confirmed {
            let missing = "the server has no reservation for the transaction";
            return Err(ResourceError::promise_lost(missing));
        }
        Ok(Durable::Already)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        if self.database.names().shares_journal && redo.is_some_and(|redo| redo.is_empty()) {
            return reservations::decide(self, transaction, End::Cancel)
                .await
                .map(drop);
        }
        reservations::withdraw(self, transaction).await;
        self.release(transaction).await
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
        let statements = DecisionStatements::new(names, &[transaction]);
        let end = match settlement {
            Settlement::Commit => &statements.confirm,
            Settlement::Abort => &statements.cancel,
        };
        // Both checks are needed: a lost reservation has no stored operation that names its holds, and a
        // reservation of another run may have holds although this run has not enabled them.
        if self.database.hold_expiry().is_enabled() || self.has_promised_holds(transaction).await? {
            let settle = hold_table::settle(names, transaction, settlement);
            self.database.change(&settle, Params::Empty).await?;
        }
        self.database.branches().expect_rollback(transaction);
        if self.database.change(end, Params::Empty).await? == 0 {
            // The commit of an earlier attempt may not be durable yet.
            match names.shares_journal {
                true => _ = self.journal().sync().await?,
                false => self.database.flush().await?,
            }
        }
        self.database.branches().remove(transaction);
        Ok(())
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        Some(Arc::new(Bindings(Arc::clone(&self.database))))
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        let shares_journal = self.database.names().shares_journal;
        shares_journal.then(|| Arc::new(self.journal()) as _)
    }

    fn waits_for_locks(&self) -> bool {
        false
    }
}
