//! Begins and ends the SQL transactions of reservations and holds.

use tokio::time::timeout;
use unanimo_core::{HoldId, Vote};
use unanimo_participant::database::HoldExpiry;
use unanimo_participant::database::reservations::{NewHold, ReleaseCause, Request, ReservationStore, steps};
use unanimo_participant::{Bytes, Preparation, ResourceError, TransactionId};
use unanimo_sql::BoxError;
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;

use super::{Reservation, Reservations};
use crate::hold_table;
use crate::promise::PromiseKind;
use crate::server::TIMEOUT;

#[doc(hidden)]
impl<R: Reservation<D::Connection>, D: Driver> ReservationStore for Reservations<R, D> {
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
        let vote = self.reserve(transaction, bytes, request).await?;
        self.database
            .check_repetition(PromiseKind::Reserved, transaction, vote)
            .await
    }

    async fn try_hold(&self, hold: &NewHold<'_>, operation: &R::Operation) -> Result<Vote, ResourceError> {
        let mut session = self
            .database
            .sessions()
            .begin_hold(hold.id.placeholder_transaction())
            .await?;
        let voted = with_timeout(steps::take_hold(&mut self.steps(&mut session), hold, operation)).await?;
        let vote = match voted {
            Ok(held) if held.is_yes() => {
                session.end();
                return Ok(held);
            }
            Ok(refused) => refused,
            Err(failure) => failure.into_reason()?.into(),
        };
        session.rollback_or_kill(self.database.server()).await?;
        Ok(vote)
    }

    async fn try_release(&self, hold: &HoldId, cause: ReleaseCause) -> Result<bool, ResourceError> {
        let mut session = self
            .database
            .sessions()
            .begin_hold(hold.placeholder_transaction())
            .await?;
        let released = with_timeout(steps::release_hold::<Self, _>(
            &mut self.steps(&mut session),
            hold,
            cause,
        ))
        .await?;
        match released {
            Ok(_) => session.end(),
            // If the rollback fails, the connection is closed, and the server rolls back.
            Err(_) => _ = session.rollback_or_kill(self.database.server()).await,
        }
        Ok(released?)
    }

    async fn list_overdue(&self, limit: usize) -> Result<Vec<HoldId>, ResourceError> {
        let server = self.database.server();
        let overdue = server.rows(&hold_table::overdue(&server.names, limit)).await?;
        Ok(overdue
            .iter()
            .filter_map(|row| column(Some(row), 0).parse().ok())
            .collect())
    }
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> Result<T, ResourceError> {
    timeout(TIMEOUT, work).await.map_err(|_| {
        ResourceError::unavailable(format!(
            "taking or releasing a hold timed out after {TIMEOUT:?}; outcome unknown, retry"
        ))
    })
}
