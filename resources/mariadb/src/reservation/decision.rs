//! The SQL before and after a service's `confirm` and `cancel`: reads the reservation, and afterwards records
//! its end.

use std::time::Duration;

use unanimo_core::holds_of;
use unanimo_participant::database::reservations::steps::{self, End};
use unanimo_participant::{ResourceError, TransactionId};

use super::cancelled_call::kill_if_cancelled;
use super::confirm_queue::BatchOutcome;
use super::decision_statements::{LockedRow, RowState, key};
use super::{Reservation, Reservations};
use crate::connections::failure::{Failure, TIMEOUT, with_timeout};
use crate::connections::session::{ROLLBACK, Session, with_literals};
use crate::flavor::Flavor;

impl<R: Reservation> Reservations<R> {
    /// Applies a Commit. Idempotent. Returns false if there is no reservation.
    pub(super) async fn confirm(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let Some(linger) = self
            .confirm_linger()
            .filter(|_| self.decisions.group_commit.admit(transaction))
        else {
            return self.end(transaction, End::Confirm).await;
        };
        match self.confirm_in_batch(transaction, linger).await {
            BatchOutcome::Committed => Ok(true),
            BatchOutcome::Ended => Err(self.partly_applied(transaction)),
            BatchOutcome::Unknown => self.end(transaction, End::Confirm).await,
        }
    }

    /// The linger of a group commit, if the service and the server allow one.
    fn confirm_linger(&self) -> Option<Duration> {
        let can_batch = self.database.names().flavor == Flavor::MariaDb;
        self.service.confirm_linger().filter(|_| can_batch)
    }

    pub(super) async fn cancel(&self, transaction: TransactionId) -> Result<(), ResourceError> {
        self.end(transaction, End::Cancel).await.map(drop)
    }

    /// Applies a decision. Idempotent. Returns false if there is no reservation.
    async fn end(&self, transaction: TransactionId, end: End) -> Result<bool, ResourceError> {
        let _permit = self.database.decision_queue().admit_decision(TIMEOUT).await?;
        let (session, found) = self.lock(transaction).await?;
        let Some(row) = found else {
            self.database.roll_back(session, ROLLBACK).await?;
            // An earlier attempt may have cancelled the reservation with a commit that is not durable yet. A
            // shared journal needs no flush: if the reservation reappears after a server crash, any process
            // can cancel it again.
            if matches!(end, End::Cancel) && !self.database.names().shares_journal {
                self.database.flush().await?;
            }
            return Ok(false);
        };
        let mut ended = match (row.state, end) {
            (RowState::PartlyApplied, _) => Err(Failure::Ended),
            (RowState::Committed, End::Cancel) => Err(Failure::Lost(
                "it is committed and cannot be cancelled".to_owned(),
            )),
            _ if row.must_apply() => {
                let applying = self.apply(&session, transaction, end, &row.operation);
                kill_if_cancelled(&self.database, &session, applying).await?
            }
            _ => Ok(()),
        };
        if ended.is_ok() {
            ended = with_timeout(session.commit(self.end_statement(end), key(transaction))).await?;
        }
        let Err(failure) = ended else {
            session.end();
            return Ok(true);
        };
        // Releases the row locks for the next attempt.
        let rolled_back = self.database.roll_back(session, ROLLBACK).await;
        match failure {
            Failure::Ended => Err(self.partly_applied(transaction)),
            failure => rolled_back.and(Err(failure.into())),
        }
    }

    /// The error that sets a branch aside because a retry could repeat effects. Also disables group commit,
    /// in which each further fault of the service would affect other transactions.
    fn partly_applied(&self, transaction: TransactionId) -> ResourceError {
        if self.confirm_linger().is_some() {
            self.decisions
                .group_commit
                .disable(&self.database.names().participant);
        }
        ResourceError::promise_lost(format!(
            "a confirm or cancel ended its SQL transaction itself (COMMIT, ROLLBACK, or a statement that commits), or continued after a \
             deadlock, so this decision may be partly applied. Complete it by hand, and settle it; or undo it, run `{}`, and restart the \
             corrected service",
            self.decisions.statements.clear_intent(transaction)
        ))
    }

    /// The statement that records the end of a reservation in its locked row.
    fn end_statement(&self, end: End) -> &str {
        match end {
            End::Confirm => &self.decisions.statements.confirm,
            End::Cancel => &self.decisions.statements.cancel,
        }
    }

    /// Begins an SQL transaction, locks and reads the row of a reservation, and sets its intent. The caller
    /// has to roll back, or to commit with an [`end_statement`](Self::end_statement).
    async fn lock(&self, transaction: TransactionId) -> Result<(Session, Option<LockedRow>), ResourceError> {
        let start = with_literals(&self.decisions.statements.lock, key(transaction));
        let (session, found) = self.database.finish_reading(&start).await?;
        Ok((session, found.into_iter().next().and_then(LockedRow::new)))
    }

    /// Whether the stored operation of a reservation takes over holds.
    pub(super) async fn has_promised_holds(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let (session, found) = self.lock(transaction).await?;
        self.database.roll_back(session, ROLLBACK).await?;
        Ok(found.is_some_and(|row| holds_of(&row.operation).is_some()))
    }

    pub(super) async fn apply(
        &self,
        session: &Session,
        transaction: TransactionId,
        end: End,
        operation: &[u8],
    ) -> Result<(), Failure> {
        steps::apply::<Self, _>(&mut self.steps(session, transaction), transaction, end, operation).await
    }
}
