//! Begins and ends the SQL transactions of reservations and holds.

use mysql_async::Row;
use unanimo_core::table::Witness;
use unanimo_core::{Hold, HoldId, Vote};
use unanimo_participant::database::HoldExpiry;
use unanimo_participant::database::reservations::steps::{self, End};
use unanimo_participant::database::reservations::{
    self, Batches, Decided, Member, NewHold, NewPromise, ReleaseCause, Request, ReservationStore, Service,
};
use unanimo_participant::{Bytes, Preparation, ResourceError, TransactionId};
use unanimo_sql::mariadb::sql::Sql;

use super::cancelled_call::kill_if_cancelled;
use super::reserve::Attempt;
use super::{Reservations, refuse_if_ended};
use crate::connections::failure::{Failure, TIMEOUT};
use crate::connections::session::{BEGIN, ROLLBACK};
use crate::hold_table;
use crate::names::Redo;

/// Makes the next SQL transaction take no gap locks, which would block other reservations.
pub(super) const READ_COMMITTED: &str = "set transaction isolation level read committed";

#[doc(hidden)]
impl<R: 'static> ReservationStore for Reservations<R> {
    type Connection = Sql;

    fn redo() -> Bytes {
        Redo::Reserved.to_bytes()
    }

    fn service(&self) -> &Service<Sql> {
        &self.shared.service
    }

    fn batches(&self) -> &Batches {
        &self.shared.batches
    }

    fn shares_journal(&self) -> bool {
        self.database.names().shares_journal
    }

    fn hold_expiry(&self) -> &HoldExpiry {
        self.database.hold_expiry()
    }

    async fn try_reserve(&self, batch: &[Member], request: &Request) -> Attempt<Vote> {
        self.reserve(batch, request).await
    }

    /// The batch has checked that while it had the branch's lock.
    async fn check_refusal(
        &self,
        _: TransactionId,
        refusal: Preparation,
    ) -> Result<Preparation, ResourceError> {
        Ok(refusal)
    }

    async fn try_promise(&self, batch: &[NewPromise]) -> Attempt<Witness> {
        self.journal().commit_promises(batch).await
    }

    async fn release(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if self.shares_journal() {
            return self.journal().release(transaction).await;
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
        reservations::decide(self, transaction, End::Cancel).await?;
        branches.remove(transaction);
        Ok(())
    }

    async fn try_decide(&self, batch: &[TransactionId], end: End) -> Result<Decided, ResourceError> {
        self.decide(batch, end).await
    }

    async fn try_hold(&self, hold: &NewHold<'_>) -> Result<Vote, ResourceError> {
        let database = &self.database;
        let (session, _) = database.begin_hold::<Row>(BEGIN).await?;
        let mut own = self.steps(&session);
        let voted = kill_if_cancelled(database, &session, TIMEOUT, steps::take_hold(&mut own, hold)).await?;
        let vote = match voted {
            Ok(held) if held.is_yes() => {
                session.end();
                return Ok(held);
            }
            Ok(refused) => refused,
            Err(Failure::Unavailable(error)) if session.may_be_running() => {
                // Kills the session, because no abort follows a hold. The first error names the cause.
                let _ = database.roll_back(session, ROLLBACK).await;
                return Err(ResourceError::unavailable(error));
            }
            Err(failure) => refuse_if_ended(
                database.names(),
                &[Hold::placeholder_transaction(hold.id)],
                failure,
            )
            .into_reason()?
            .into(),
        };
        database.roll_back(session, ROLLBACK).await?;
        Ok(vote)
    }

    async fn try_release(&self, hold: &HoldId, cause: ReleaseCause) -> Result<bool, ResourceError> {
        let (database, begin) = (&self.database, format!("{READ_COMMITTED}; {BEGIN}"));
        let (session, _) = database.begin_hold::<Row>(&begin).await?;
        let mut own = self.steps(&session);
        let releasing = steps::release_hold(&mut own, hold, cause);
        let released = kill_if_cancelled(database, &session, TIMEOUT, releasing).await?;
        match released {
            Ok(_) => session.end(),
            Err(_) => database.roll_back(session, ROLLBACK).await?,
        }
        Ok(released?)
    }

    async fn list_overdue(&self, limit: usize) -> Result<Vec<HoldId>, ResourceError> {
        let overdue = hold_table::overdue(self.database.names(), limit);
        let list = format!("{READ_COMMITTED}; {overdue}; commit");
        let (session, overdue) = self.database.begin_hold::<String>(&list).await?;
        session.end();
        Ok(overdue.into_iter().filter_map(|hold| hold.parse().ok()).collect())
    }
}
