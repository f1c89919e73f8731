//! The SQL before and after a service's `confirm` and `cancel`: reads the reservation, and afterwards records its end.

use unanimo_core::holds_of;
use unanimo_core::participant::must_apply;
use unanimo_participant::{ResourceError, TransactionId};

use super::{Request, Reservation, Reservations};
use crate::branch::confirm_queue::BatchOutcome;
use crate::connections::deadline::{TIMEOUT, try_with_timeout, with_timeout};
use crate::connections::failure::{BoxError, Failure};
use crate::connections::session::{ROLLBACK, Session, Start};
use crate::journal::tables;
use crate::table;

const BATCH_ENDED: &str = "a confirm of the same group commit ended the SQL transaction itself (COMMIT, ROLLBACK, or a statement that \
                           commits), or hid a deadlock: before settling, check whether this transaction has taken effect, and how often";

/// The row of a reservation: its operation, and the number of its commits.
type Row = (Option<Vec<u8>>, u32);

/// What the decision does with a reservation.
#[derive(Clone, Copy)]
pub(super) enum End {
    Confirm,
    Cancel,
}

impl<R: Reservation> Reservations<R> {
    /// Applies a Commit. Idempotent. Returns false if there is no reservation.
    pub(super) async fn confirm(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let (priority, queue) = (self.database.confirm_priority(), self.database.decision_queue());
        let cached = self.database.branches().take_reserved(transaction);
        if let Some(linger) = self.service.confirm_linger()
            && self.database.batch_admission().admit(transaction)
        {
            let _deferred = priority.defer();
            return match self.confirm_in_batch(transaction, linger).await {
                BatchOutcome::Committed => Ok(true),
                BatchOutcome::Ended => Err(ResourceError::promise_lost(BATCH_ENDED)),
                // Reads the row instead of the cache, because the batch may have committed.
                BatchOutcome::Unknown => {
                    let _permit = queue.admit_decision(TIMEOUT).await?;
                    self.end(transaction, End::Confirm).await
                }
            };
        }
        let _deferred = priority.begin_confirm().await;
        let _permit = queue.admit_decision(TIMEOUT).await?;
        if let Some(operation) = cached
            && self.confirm_cached(transaction, &operation).await?
        {
            return Ok(true);
        }
        self.end(transaction, End::Confirm).await
    }

    /// Confirms a reservation of this run, whose operation is in memory, without reading its row first. Returns false if
    /// another run has ended the reservation, it was removed by hand, or the connection failed, possibly after the commit.
    async fn confirm_cached(
        &self,
        transaction: TransactionId,
        operation: &[u8],
    ) -> Result<bool, ResourceError> {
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

    pub(super) async fn cancel(&self, transaction: TransactionId) -> Result<(), ResourceError> {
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
    pub(super) fn end_statement(&self, end: End) -> &'static str {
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
    pub(super) async fn has_promised_holds(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let (session, found) = self.lock(transaction).await?;
        try_with_timeout(session.run("commit")).await?;
        session.end();
        let operation = found.and_then(|(operation, _)| operation).unwrap_or_default();
        Ok(holds_of(&operation).is_some())
    }

    pub(super) async fn apply(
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
}

/// The failure for a stored operation that cannot be parsed. The caller retries, because a later version of the service may parse the
/// operation.
pub(super) fn unreadable(error: BoxError) -> Failure {
    Failure::Refused(format!("cannot read the reserved operation: {error}"))
}
