//! Reservations: a promise is an ordinary commit, whose effect the service confirms or cancels after the
//! decision.

mod decision;
mod escrow;
mod holds;
mod journal;
mod reserve;
mod statements;
mod steps;
mod store;

use std::marker::PhantomData;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use unanimo_core::{Reason, Vote, holds_of};
use unanimo_participant::database::reservations::steps::End;
use unanimo_participant::database::reservations::{
    self, BatchEntry, BatchReservation, Batches, ReservationStore as _, Service,
};
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    BindingTable, Bytes, Durable, LockHolder, Preparation, ResourceError, ResourceManager, Settlement,
    TransactionId, parse_operation,
};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::sql::{Sql, TokioPostgres};

use crate::database::Database;
use crate::promise::PromiseKind;
use crate::server::BATCH;
use crate::{hold_table, reservation_table as table};
use journal::ReservationJournal;

pub(crate) use escrow::check_tables;
pub use holds::Holds;

/// The redo of a reservation. It is a constant, because the server stores all of the reservation's data. The
/// redo of a prepared transaction begins with a different byte.
const REDO: &[u8] = &[2];

/// A service that reserves the resources of an operation, such as an item of the stock, and confirms or
/// cancels the reservation after the decision.
///
/// Each method runs in a separate SQL transaction, which also records that it has run: a committed method is
/// never repeated, and an uncommitted one leaves no changes. Use an enum if there are several kinds of
/// operations. If `reserve` makes a choice, such as a seat, it has to store the choice in a table of the
/// service. The key is [`Sql::transaction`] or, if the service uses [`Holds`], a field of the operation. The
/// confirms of all holds in one order share an SQL transaction; deferred constraints are checked after each.
///
/// The methods must not set an isolation level, because the library's statements may precede them: a
/// `confirm` or `cancel` that sets one fails on every retry. Set `default_transaction_isolation` for the
/// database user instead, unless several processes share the journal behind a pooler, where their promises
/// would get serialisation failures.
///
/// ```no_run
/// use serde::Deserialize;
/// use unanimo_postgres::{BoxError, Reservation, Sql, Vote};
///
/// #[derive(Deserialize)]
/// struct Payment { account: i64, cents: i64 }
///
/// struct Bank;
///
/// impl Reservation for Bank {
///     type Operation = Payment;
///
///     async fn reserve(&self, sql: &mut Sql, payment: &Payment) -> Result<Vote, BoxError> {
///         let hold = "update accounts set free = free - $1 where account = $2 and free >= $1";
///         let held = sql.execute(hold, &[&payment.cents, &payment.account]).await?;
///         Ok(if held == 1 { Vote::Yes } else { Vote::no("insufficient funds") })
///     }
///
///     async fn confirm(&self, sql: &mut Sql, payment: &Payment) -> Result<(), BoxError> {
///         let pay = "update accounts set balance = balance - $1 where account = $2";
///         sql.execute(pay, &[&payment.cents, &payment.account]).await?;
///         Ok(())
///     }
///
///     async fn cancel(&self, sql: &mut Sql, payment: &Payment) -> Result<(), BoxError> {
///         let free = "update accounts set free = free + $1 where account = $2";
///         sql.execute(free, &[&payment.cents, &payment.account]).await?;
///         Ok(())
///     }
/// }
/// ```
///
/// `C` is the connection of the service's driver.
pub trait Reservation<C = Sql>: Send + Sync + 'static {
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
    /// that can fail belong here, and so does the result for the initiator: [`Vote::yes`].
    ///
    /// # Errors
    ///
    /// An error is a No: a constraint violation is a refusal, a lock conflict is busy, and any other error is
    /// a failure. Only a refusal makes the library release expired holds, and try again.
    fn reserve(
        &self,
        sql: &mut C,
        operation: &Self::Operation,
    ) -> impl Future<Output = Result<Vote, BoxError>> + Send;

    /// Applies the operation's visible effects.
    ///
    /// If the process freezes or is partitioned from the server meanwhile, the server keeps the method's row
    /// locks for 30 s, or until another process of a shared journal fences it.
    ///
    /// # Errors
    ///
    /// The method is retried until it succeeds, because the transaction is committed. It must not end its SQL
    /// transaction: the server answers a `COMMIT` with an error, and rolls back. Statements after that error
    /// or after a `ROLLBACK` cannot write, except behind a pooler; if the method then succeeds, the
    /// participant sets the branch aside until its next start.
    fn confirm(
        &self,
        sql: &mut C,
        operation: &Self::Operation,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Releases the resources that [`reserve`](Self::reserve) has reserved.
    ///
    /// # Errors
    ///
    /// The method is retried until it succeeds. Like [`confirm`](Self::confirm), it must not end its SQL
    /// transaction.
    fn cancel(
        &self,
        sql: &mut C,
        operation: &Self::Operation,
    ) -> impl Future<Output = Result<(), BoxError>> + Send;
}

/// A [`Reservation`] as a service whose batches have one operation.
pub(crate) struct OneAtATime<R>(pub(crate) R);

impl<C: Send, R: Reservation<C>> BatchReservation<C> for OneAtATime<R> {
    type Operation = R::Operation;

    fn read(operation: &[u8]) -> Result<R::Operation, BoxError> {
        R::read(operation)
    }

    async fn reserve(&self, sql: &mut C, batch: &[BatchEntry<R::Operation>]) -> Result<Vec<Vote>, BoxError> {
        Ok(vec![self.0.reserve(sql, &batch[0].operation).await?])
    }

    async fn confirm(&self, sql: &mut C, batch: &[BatchEntry<R::Operation>]) -> Result<(), BoxError> {
        self.0.confirm(sql, &batch[0].operation).await
    }

    async fn cancel(&self, sql: &mut C, batch: &[BatchEntry<R::Operation>]) -> Result<(), BoxError> {
        self.0.cancel(sql, &batch[0].operation).await
    }
}

/// The resource manager of the service `R`, which makes reservations. Clones share its connections.
pub struct Reservations<R, D: Driver = TokioPostgres> {
    database: Arc<Database<D>>,
    shared: Arc<Shared<D>>,
    service: PhantomData<fn() -> R>,
}

struct Shared<D: Driver> {
    service: Service<D::Connection>,
    batches: Batches,
}

impl<R, D: Driver> Clone for Reservations<R, D> {
    fn clone(&self) -> Self {
        Self {
            database: Arc::clone(&self.database),
            shared: Arc::clone(&self.shared),
            service: PhantomData,
        }
    }
}

impl<R: 'static, D: Driver> Reservations<R, D> {
    pub(crate) fn new(database: Arc<Database<D>>, service: Service<D::Connection>) -> Self {
        let batches = Batches::default();
        Self {
            database,
            shared: Arc::new(Shared { service, batches }),
            service: PhantomData,
        }
    }

    /// Whether the stored operation of a reservation takes over holds.
    async fn has_promised_holds(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let server = self.database.server();
        let found = server
            .rows(&table::select_operation(&server.names, transaction))
            .await?;
        let operation = hex::decode(column(found.first(), 0)).unwrap_or_default();
        Ok(holds_of(&operation).is_some())
    }

    async fn delete_old_marks(&self, unfinished: Vec<TransactionId>) -> Result<(), ResourceError> {
        let server = self.database.server();
        let delete = table::delete_old_marks(&server.names, &unfinished, BATCH);
        while server.rows(&delete).await?.len() == BATCH {}
        Ok(())
    }
}

impl<R: 'static, D: Driver> ResourceManager for Reservations<R, D> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        reservations::prepare(self, transaction, operation).await
    }

    async fn extend(&self, _: TransactionId, _: Bytes, _: Bytes) -> Result<Preparation, ResourceError> {
        let reason = "this service uses reservations and accepts only one operation per transaction; multiple operations and interactive \
                      queries require Postgres::operation and Postgres::join";
        Ok(Reason::not_understood(reason).into())
    }

    async fn commit(&self, transaction: TransactionId, redo: Bytes) -> Result<Durable, ResourceError> {
        let own: &[u8] = if self.database.shares_journal() { &[] } else { REDO };
        if redo != own {
            let error = "unknown redo format: written by another resource manager or a later version";
            return Err(ResourceError::promise_lost(error));
        }
        if !reservations::decide(self, transaction, End::Confirm).await? {
            self.database.branches().remove(transaction);
            let missing = format!("{} has no row for the transaction", table::TABLE);
            return Err(ResourceError::promise_lost(missing));
        }
        self.database.branches().remove(transaction);
        self.database.remember_commit(transaction);
        Ok(Durable::Already)
    }

    async fn abort(&self, transaction: TransactionId, redo: Option<Bytes>) -> Result<(), ResourceError> {
        if self.database.shares_journal() && redo.is_some_and(|redo| redo.is_empty()) {
            // If there is no reservation, the record is kept: a late Prepare may need it, and no process
            // would end a reservation without a record.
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
        let database = &self.database;
        if !database.shares_journal() {
            database.take_over().await?;
        }
        database.start_reserving().await?;
        // Releases the interrupted branches that a stopped participant has left in this process.
        for transaction in database.branches().all_interrupted() {
            database.release(transaction).await?;
        }
        let waiting = table::list_open(database.server()).await?.into_iter();
        let waiting: Vec<TransactionId> = waiting.map(|one| one.transaction).collect();
        if !database.shares_journal() {
            for transaction in &waiting {
                database.branches().insert_earlier(*transaction);
            }
        }
        Ok(waiting)
    }

    async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        let database = &self.database;
        if database.shares_journal() {
            return database
                .journal()
                .forget(PromiseKind::Reserved, transactions)
                .await;
        }
        database
            .earlier_runs()
            .clean_up(|unfinished| self.delete_old_marks(unfinished))
            .await?;
        database.forget_commits(transactions).await?;
        let delete = table::delete_marks(&database.server().names, transactions);
        database.server().rows(&delete).await.map(drop)
    }

    async fn settle(&self, transaction: TransactionId, settlement: Settlement) -> Result<(), ResourceError> {
        let (server, branches) = (self.database.server(), self.database.branches());
        let end = table::end_settled(
            &server.names,
            transaction,
            settlement,
            self.database.shares_journal(),
        );
        // Both checks are needed: this run may not have enabled the holds that another run has promised, and
        // a lost reservation has no stored operation that names its holds.
        if self.database.hold_expiry().is_enabled() || self.has_promised_holds(transaction).await? {
            server
                .rows(&hold_table::settle(&server.names, transaction, settlement))
                .await?;
        }
        branches.expect_rollback(transaction);
        server.rows(&end).await?;
        // A retry may change no row, so its commit would not wait until the first attempt is durable.
        server.flush().await?;
        branches.remove(transaction);
        Ok(())
    }

    async fn lock_holders(&self, transaction: TransactionId) -> Result<Vec<LockHolder>, ResourceError> {
        self.database.lock_holders(transaction).await
    }

    fn binding_table(&self) -> Option<Arc<dyn BindingTable>> {
        self.database.binding_table()
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        let shares_journal = self.database.shares_journal();
        shares_journal.then(|| Arc::new(ReservationJournal(self.clone())) as _)
    }

    fn waits_for_locks(&self) -> bool {
        false
    }
}
