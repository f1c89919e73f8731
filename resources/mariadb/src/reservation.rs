//! Reservations: a promise is an ordinary commit, whose effect the service confirms or cancels after the decision.

mod cancelled_call;
mod hold_table;
mod holds;
mod journal;

use std::collections::BTreeSet;
use std::sync::Arc;

use mysql_async::Params;
use serde::de::DeserializeOwned;
use tokio::time::timeout_at;
use unanimo_core::participant::must_apply;
use unanimo_core::{BUSY, HoldId, Vote, holds_of};
use unanimo_participant::shared_journal::SharedJournal;
use unanimo_participant::{
    Bytes, Durable, Preparation, ResourceError, ResourceManager, Settlement, TransactionId,
};

use crate::branch::branches::Branch;
use crate::branch::database::Database;
use crate::connections::deadline::{TIMEOUT, try_with_timeout, with_timeout};
use crate::connections::failure::{BoxError, Failure};
use crate::connections::session::{RELEASE_GUARD, ROLLBACK, Session, Start};
use crate::connections::sql::Sql;
use crate::journal::tables;
use crate::names::Redo;
use crate::table;
pub use holds::Holds;
use journal::ReservationJournal;

/// Operations up to this size stay in memory until the decision, so that a commit need not read them from the table.
const MAX_CACHED_BYTES: usize = 4096;

/// A service that reserves the resources of an operation, such as an item of the stock, and confirms or cancels the reservation after the
/// decision.
///
/// Each method runs in a separate SQL transaction, which also records that it has run: a committed method is never repeated, and an
/// uncommitted one leaves no changes. Use an enum if there are several kinds of operations. If `reserve` makes a choice, such as a seat,
/// it has to store the choice in a table of the service, with [`Sql::transaction`] as the key.
pub trait Reservation: Send + Sync + 'static {
    /// An operation of a transaction, as initiators send it.
    type Operation: DeserializeOwned + Send + Sync;

    /// Parses an operation. The default parses JSON. For any other format set `Operation` to `Vec<u8>`, and return the bytes.
    ///
    /// # Errors
    ///
    /// An error is a No.
    fn read(operation: &[u8]) -> Result<Self::Operation, BoxError> {
        Ok(serde_json::from_slice(operation)?)
    }

    /// Checks the operation, and reserves its resources, so that no other transaction can use them. All steps that can fail belong here.
    /// It may run before the `confirm` of a transaction that has already committed, and may be retried after a No.
    ///
    /// # Errors
    ///
    /// An error becomes a No vote. After a constraint violation the No is final; after a lock timeout or a deadlock its reason says that a
    /// retry may succeed.
    fn reserve(
        &self,
        sql: &mut Sql,
        operation: &Self::Operation,
    ) -> impl Future<Output = Result<Vote, BoxError>> + Send;

    /// Applies the operation's visible effects. Runs at read committed, whatever the server's default, and so takes no gap locks.
    ///
    /// If the process freezes or is cut off meanwhile, the server keeps the method's row locks for 30 s.
    ///
    /// # Errors
    ///
    /// The method is retried until it succeeds, because the transaction is committed. It must not commit, even in a stored procedure:
    /// after an error the retry would repeat the committed part.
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

/// The resource manager of a service with reservations. Clones share its connections.
pub struct Reservations<R> {
    database: Arc<Database>,
    service: Arc<R>,
}

impl<R> Clone for Reservations<R> {
    fn clone(&self) -> Self {
        Self {
            database: Arc::clone(&self.database),
            service: Arc::clone(&self.service),
        }
    }
}

/// A parsed operation.
enum Request<O> {
    /// A new reservation.
    Operation(O),
    /// Takes over holds of a customer.
    Holds(BTreeSet<HoldId>),
}

/// The row of a reservation: its operation, and the number of its commits.
type Row = (Option<Vec<u8>>, u32);

/// What the decision does with a reservation.
#[derive(Clone, Copy)]
enum End {
    Confirm,
    Cancel,
}

impl<R: Reservation> Reservations<R> {
    pub(crate) fn new(database: Arc<Database>, service: R) -> Self {
        Self {
            database,
            service: Arc::new(service),
        }
    }

    fn journal(&self) -> ReservationJournal {
        ReservationJournal::new(&self.database)
    }

    /// Reserves ahead of a concurrent confirm, and again after that confirm if the first vote is a final No.
    async fn reserve_with_priority(
        &self,
        transaction: TransactionId,
        bytes: &Bytes,
    ) -> Result<Preparation, ResourceError> {
        let priority = self.database.confirm_priority();
        let running = priority.begin_reserve();
        let vote = self.reserve(transaction, bytes.clone()).await?;
        let is_final_no = matches!(&vote, Preparation::No { reason } if !reason.starts_with(BUSY));
        if is_final_no && priority.wait_for_overtaken(running).await {
            return self.reserve(transaction, bytes.clone()).await;
        }
        Ok(vote)
    }

    async fn reserve(&self, transaction: TransactionId, bytes: Bytes) -> Result<Preparation, ResourceError> {
        let database = &self.database;
        // A malformed operation also locks the branch, because a later version of the service may have promised it.
        let request = Self::read(&bytes);
        let deadline = database.deadline();
        let shares_journal = database.names().shares_journal;
        let begun = match shares_journal {
            false => database.begin(transaction, Start::Early, deadline).await?,
            true => self.journal().begin_locked(transaction, deadline).await?,
        };
        let Some((mut session, call)) = begun else {
            return Ok(database.exhausted());
        };
        let rollback = database.rollback_statements(transaction);
        let voted = {
            let mut sql = session.sql(transaction)?;
            let reserving = async {
                match &request {
                    Ok(Request::Operation(operation)) => self.service.reserve(&mut sql, operation).await,
                    Ok(Request::Holds(holds)) => self.promise_holds(&mut sql, holds).await,
                    Err(error) => Ok(Vote::no(format!("malformed operation: {error}"))),
                }
            };
            timeout_at(deadline, reserving).await
        };
        let refused = match voted.map_err(|_| database.operation_timed_out())? {
            // The SQL transaction stays open, because the record of the promise and the reservation are committed together.
            Ok(Vote::Yes) if shares_journal => {
                call.finish(Some(Branch::Held(session, bytes)));
                let redo = Redo::Reserved.to_bytes();
                return Ok(Preparation::Yes { redo });
            }
            Ok(Vote::Yes) => {
                let reservation = table::reservation(database.names(), transaction, &bytes);
                match with_timeout(session.commit(table::RESERVE, reservation)).await? {
                    Ok(()) => {
                        call.finish(Some(match bytes.len() {
                            // Copied, because the operation may be a slice of a large message, which would stay in memory.
                            ..=MAX_CACHED_BYTES => Branch::Reserved(Bytes::copy_from_slice(&bytes)),
                            _ => Branch::Promised(None),
                        }));
                        session.end();
                        let redo = Redo::Reserved.to_bytes();
                        return Ok(Preparation::Yes { redo });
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
            Ok(Vote::No { reason }) => Failure::Refused(reason),
            Err(error) => Failure::of_operation(error),
        };
        match shares_journal {
            false => database.refuse(refused, session, call, &rollback).await,
            true => {
                let reason = refused.into_reason()?;
                self.journal()
                    .end_unpromised(Preparation::No { reason }, session, call, transaction)
                    .await
            }
        }
    }

    /// Confirms a reservation of this run, whose operation is in memory, without reading its row first. Returns false if
    /// another run has ended the reservation, it was removed by hand, or the connection failed, possibly after the commit.
    async fn confirm(&self, transaction: TransactionId, operation: &[u8]) -> Result<bool, ResourceError> {
        let database = &self.database;
        let mut session = database.begin_finishing(Start::Early).await?;
        let applied = self.apply(&session, transaction, End::Confirm, Some(operation));
        let mut confirmed = with_timeout(applied).await?;
        if confirmed.is_ok() {
            let mark = table::mark(database.names(), transaction);
            confirmed = with_timeout(session.commit(table::CONFIRM, mark)).await?;
        }
        let Err(failure) = confirmed else {
            session.end();
            return Ok(true);
        };
        // Rolled back immediately, to release the row locks for the next attempt.
        database.roll_back(session, ROLLBACK).await?;
        match failure {
            // The caller then reads the reservation's row, which shows whether a commit without a reply took effect.
            Failure::Lost(_) | Failure::Unavailable(_) => Ok(false),
            failure => Err(failure.into()),
        }
    }

    async fn cancel(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        let _permit = self.database.decision_queue().admit_decision(TIMEOUT).await?;
        self.end(transaction, End::Cancel).await.map(drop)
    }

    /// Applies a decision. Idempotent. Returns false if there is no reservation.
    async fn end(&self, transaction: TransactionId, end: End) -> Result<bool, ResourceError> {
        let (mut session, found) = self.lock(transaction).await?;
        if let (End::Cancel, Some((_, 1..))) = (end, &found) {
            return Err(ResourceError::promise_lost(
                "it is committed and cannot be cancelled",
            ));
        }
        if let Some((operation, commits)) = &found
            && must_apply(*commits > 0)
        {
            let applied = self.apply(&session, transaction, end, operation.as_deref());
            if let Err(failure) = with_timeout(applied).await? {
                // Rolled back immediately, to release the row locks for the next attempt.
                self.database.roll_back(session, ROLLBACK).await?;
                return Err(failure.into());
            }
        }
        let key = table::key(self.database.names(), transaction);
        match found {
            Some(_) => try_with_timeout(session.commit(self.end_statement(end), key)).await?,
            None => try_with_timeout(session.run("commit")).await?,
        }
        session.end();
        // An earlier attempt may have cancelled the reservation with a commit that is not durable yet. A shared journal needs no flush: if
        // a server crash brings the reservation back, any process can cancel it again.
        if matches!((end, &found), (End::Cancel, None)) && !self.database.names().shares_journal {
            self.database.flush().await?;
        }
        Ok(found.is_some())
    }

    /// The statement that records the end of a reservation in its row.
    fn end_statement(&self, end: End) -> &'static str {
        match (end, self.database.names().shares_journal) {
            (End::Confirm, false) => table::COUNT_COMMIT,
            (End::Cancel, false) => table::DELETE,
            (End::Confirm, true) => tables::COMMIT,
            (End::Cancel, true) => tables::CANCEL,
        }
    }

    /// Begins an SQL transaction that locks the row of a reservation, and reads the row.
    async fn lock(&self, transaction: TransactionId) -> Result<(Session, Option<Row>), ResourceError> {
        let names = self.database.names();
        let lock = match names.shares_journal {
            false => table::LOCK,
            true => tables::LOCK,
        };
        let key = table::key(names, transaction);
        let (session, found) = self.database.finish_reading(Start::EarlyWith(lock, &key)).await?;
        Ok((session, found.into_iter().next()))
    }

    /// Whether the stored operation of a reservation takes over holds.
    async fn has_promised_holds(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let (session, found) = self.lock(transaction).await?;
        try_with_timeout(session.run("commit")).await?;
        session.end();
        let operation = found.and_then(|(operation, _)| operation).unwrap_or_default();
        Ok(holds_of(&operation).is_some())
    }

    async fn apply(
        &self,
        session: &Session,
        transaction: TransactionId,
        end: End,
        operation: Option<&[u8]>,
    ) -> Result<(), Failure> {
        let request = Self::read(operation.unwrap_or_default()).map_err(unreadable)?;
        let operation = match request {
            Request::Operation(operation) => operation,
            Request::Holds(holds) => return self.end_holds(session, transaction, &holds, end).await,
        };
        let mut sql = session.sql(transaction)?;
        let applied = match end {
            End::Confirm => self.service.confirm(&mut sql, &operation).await,
            End::Cancel => self.service.cancel(&mut sql, &operation).await,
        };
        applied.map_err(Failure::of_operation)
    }

    fn read(operation: &[u8]) -> Result<Request<R::Operation>, BoxError> {
        match holds_of(operation) {
            Some(holds) => Ok(Request::Holds(holds?)),
            None => R::read(operation).map(Request::Operation),
        }
    }
}

/// The failure for a stored operation that cannot be parsed. The caller retries, because a later version of the service may parse the
/// operation.
fn unreadable(error: BoxError) -> Failure {
    Failure::Refused(format!("cannot read the reserved operation: {error}"))
}

impl<R: Reservation> ResourceManager for Reservations<R> {
    async fn prepare(
        &self,
        transaction: TransactionId,
        operation: Bytes,
    ) -> Result<Preparation, ResourceError> {
        let vote = self.reserve_with_priority(transaction, &operation).await?;
        if let Preparation::No { reason } = &vote
            // Expired holds cannot be the reason for this No if the operation only takes over holds.
            && matches!(Self::read(&operation), Ok(Request::Operation(_)))
            && let Some(search) = self.make_room(reason).await
        {
            return Ok(match self.reserve(transaction, operation).await? {
                Preparation::No { reason } => Preparation::No {
                    reason: search.refusal(reason),
                },
                reserved => reserved,
            });
        }
        Ok(vote)
    }

    async fn extend(&self, _: TransactionId, _: Bytes, _: Bytes) -> Result<Preparation, ResourceError> {
        let reason = "this service uses reservations and accepts only one operation per transaction; multiple operations and interactive \
                      queries require MariaDb::xa".to_owned();
        Ok(Preparation::No { reason })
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
        let _confirming = self.database.confirm_priority().begin_confirm().await;
        let _permit = self.database.decision_queue().admit_decision(TIMEOUT).await?;
        let branches = self.database.branches();
        let is_confirmed = match branches.take_reserved(transaction) {
            Some(operation) => self.confirm(transaction, &operation).await?,
            None => false,
        };
        if !is_confirmed && !self.end(transaction, End::Confirm).await? {
            branches.remove(transaction);
            let missing = "the server has no reservation for the transaction";
            return Err(ResourceError::promise_lost(missing));
        }
        branches.remove(transaction);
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
        // A branch without an entry in memory has neither locks nor changes at the server, so most aborts need no round trip.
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
        if !self.database.recover().await?.is_empty() {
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
        let end = self.end_statement(match settlement {
            Settlement::Commit => End::Confirm,
            Settlement::Abort => End::Cancel,
        });
        // Both checks are needed: a lost reservation has no stored operation that names its holds, and a reservation of another run may
        // have holds although this run has not enabled them.
        if self.database.hold_expiry().is_enabled() || self.has_promised_holds(transaction).await? {
            let settle = hold_table::settle(names, transaction, settlement);
            self.database.change(&settle, Params::Empty).await?;
        }
        self.database.branches().expect_rollback(transaction);
        if self.database.change(end, table::key(names, transaction)).await? == 0 {
            // The commit of an earlier attempt may not be durable yet.
            match names.shares_journal {
                true => _ = self.journal().sync().await?,
                false => self.database.flush().await?,
            }
        }
        self.database.branches().remove(transaction);
        Ok(())
    }

    fn shared_journal(&self) -> Option<Arc<dyn SharedJournal>> {
        let shares_journal = self.database.names().shares_journal;
        shares_journal.then(|| Arc::new(self.journal()) as _)
    }
}
