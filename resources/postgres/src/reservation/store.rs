//! Begins and ends the SQL transactions of reservations and holds.

use tokio::time::timeout;
use unanimo_core::table::Witness;
use unanimo_core::{Hold, HoldId, Vote};
use unanimo_participant::database::HoldExpiry;
use unanimo_participant::database::reservations::steps::{self, End};
use unanimo_participant::database::reservations::{
    self, Batches, Decided, Member, NewHold, NewPromise, ReleaseCause, Request, ReservationStore, Service,
    Setback,
};
use unanimo_participant::{Bytes, Preparation, ResourceError, TransactionId};
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;

use super::statements::{FINISH, prepare};
use super::{REDO, Reservations};
use crate::branch::session::Session;
use crate::hold_table;
use crate::promise::PromiseKind;
use crate::server::TIMEOUT;

#[doc(hidden)]
impl<R: 'static, D: Driver> ReservationStore for Reservations<R, D> {
    type Connection = D::Connection;

    fn redo() -> Bytes {
        Bytes::from_static(REDO)
    }

    fn service(&self) -> &Service<D::Connection> {
        &self.shared.service
    }

    fn batches(&self) -> &Batches {
        &self.shared.batches
    }

    fn shares_journal(&self) -> bool {
        self.database.shares_journal()
    }

    fn hold_expiry(&self) -> &HoldExpiry {
        self.database.hold_expiry()
    }

    async fn try_reserve(
        &self,
        batch: &[Member],
        request: &Request,
    ) -> Result<Result<Vec<Vote>, Setback>, ResourceError> {
        self.reserve(batch, request).await
    }

    async fn check_refusal(
        &self,
        transaction: TransactionId,
        refusal: Preparation,
    ) -> Result<Preparation, ResourceError> {
        self.database
            .check_repetition(PromiseKind::Reserved, transaction, refusal)
            .await
    }

    async fn try_promise(
        &self,
        batch: &[NewPromise],
    ) -> Result<Result<Vec<Witness>, Setback>, ResourceError> {
        self.commit_promises(batch).await
    }

    async fn release(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        if self.database.shares_journal() {
            return self.database.release(transaction).await;
        }
        let cancel = reservations::decide(self, transaction, End::Cancel);
        self.database.abort_with(transaction, cancel).await
    }

    async fn try_decide(&self, batch: &[TransactionId], end: End) -> Result<Decided, ResourceError> {
        self.decide(batch, end).await
    }

    async fn try_hold(&self, hold: &NewHold<'_>) -> Result<Vote, ResourceError> {
        let mut session = self.begin_hold(hold.id).await?;
        let voted = with_timeout(steps::take_hold(&mut self.steps(&mut session), hold)).await?;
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
        let mut session = self.begin_hold(hold).await?;
        let released = with_timeout(steps::release_hold(&mut self.steps(&mut session), hold, cause)).await?;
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

impl<R, D: Driver> Reservations<R, D> {
    async fn begin_hold(&self, hold: &HoldId) -> Result<Session<D>, ResourceError> {
        let mut session = self
            .database
            .sessions()
            .begin_hold(Hold::placeholder_transaction(hold))
            .await?;
        prepare(&mut session, &[&FINISH]).await?;
        Ok(session)
    }
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> Result<T, ResourceError> {
    timeout(TIMEOUT, work).await.map_err(|_| {
        ResourceError::unavailable(format!(
            "taking or releasing a hold timed out after {TIMEOUT:?}; outcome unknown, retry"
        ))
    })
}
