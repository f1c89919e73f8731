//! Begins and ends the SQL transactions of reservations and holds.

use mysql_async::Row;
use unanimo_core::{HoldId, Vote};
use unanimo_participant::database::HoldExpiry;
use unanimo_participant::database::reservations::{NewHold, ReleaseCause, Request, ReservationStore, steps};
use unanimo_participant::{Bytes, Preparation, ResourceError, TransactionId};
use unanimo_sql::BoxError;

use super::cancelled_call::kill_if_cancelled;
use super::{Reservation, Reservations, refuse_if_ended};
use crate::connections::failure::Failure;
use crate::connections::session::{BEGIN, ROLLBACK};
use crate::hold_table;

/// Makes the next SQL transaction take no gap locks, which would block other reservations.
const READ_COMMITTED: &str = "set transaction isolation level read committed";

#[doc(hidden)]
impl<R: Reservation> ReservationStore for Reservations<R> {
    type Operation = R::Operation;

    fn read(operation: &[u8]) -> Result<R::Operation, BoxError> {
        R::read(operation)
    }

    fn hold_expiry(&self) -> &HoldExpiry {
        self.database.hold_expiry()
    }

    async fn try_reserve(
        &self,
        transaction: TransactionId,
        bytes: &Bytes,
        request: &Request<R::Operation>,
    ) -> Result<Preparation, ResourceError> {
        self.reserve(transaction, bytes.clone(), request).await
    }

    async fn try_hold(&self, hold: &NewHold<'_>, operation: &R::Operation) -> Result<Vote, ResourceError> {
        let database = &self.database;
        let (session, _) = database.begin_hold::<Row>(BEGIN).await?;
        let mut own = self.steps(&session, hold.id.placeholder_transaction());
        let voted =
            kill_if_cancelled(database, &session, steps::take_hold(&mut own, hold, operation)).await?;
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
            Err(failure) => refuse_if_ended(database.names(), hold.id.placeholder_transaction(), failure)
                .into_reason()?
                .into(),
        };
        database.roll_back(session, ROLLBACK).await?;
        Ok(vote)
    }

    async fn try_release(&self, hold: &HoldId, cause: ReleaseCause) -> Result<bool, ResourceError> {
        let (database, begin) = (&self.database, format!("{READ_COMMITTED}; {BEGIN}"));
        let (session, _) = database.begin_hold::<Row>(&begin).await?;
        let mut own = self.steps(&session, hold.placeholder_transaction());
        let releasing = steps::release_hold::<Self, _>(&mut own, hold, cause);
        let released = kill_if_cancelled(database, &session, releasing).await?;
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
