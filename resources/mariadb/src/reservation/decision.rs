//! The SQL before and after a service's `confirm` and `cancel`: reads the reservations, and afterwards records
//! their end.

use unanimo_core::holds_of;
use unanimo_participant::database::reservations::steps::{self, End};
use unanimo_participant::database::reservations::{Decided, Member, Service, method_timeout};
use unanimo_participant::{ResourceError, TransactionId};

use super::Reservations;
use super::cancelled_call::kill_if_cancelled;
use super::decision_statements::{DecisionStatements, LockedRow, RowState};
use crate::branch::database::DECISION_LOCK_TIMEOUTS;
use crate::connections::failure::{Failure, TIMEOUT, with_timeout};
use crate::connections::session::{BEGIN, ROLLBACK, Session};

/// For a batch of several decisions, which would otherwise all wait for the row that one of them needs.
const SHORT_LOCK_TIMEOUTS: &str = "innodb_lock_wait_timeout = 1, lock_wait_timeout = 1";

impl<R: 'static> Reservations<R> {
    /// Applies a decision to a batch. Idempotent.
    pub(super) async fn decide(&self, batch: &[TransactionId], end: End) -> Result<Decided, ResourceError> {
        let (database, service) = (&self.database, &self.shared.service);
        let _permit = database
            .decision_queue()
            .admit_batch(batch.len(), TIMEOUT)
            .await?;
        let statements = DecisionStatements::new(database.names(), batch);
        let (mut lock, mut restore) = (format!("{BEGIN}; {}", statements.lock), String::new());
        if batch.len() > 1 {
            lock = format!("set {SHORT_LOCK_TIMEOUTS}; {lock}");
            restore = format!("; set {DECISION_LOCK_TIMEOUTS}");
        }
        // Escrow runs no code that could commit.
        if !matches!(service, Service::Escrow(_)) {
            lock = format!("{lock}; {}", statements.set_intent);
        }
        let rollback = format!("{ROLLBACK}{restore}");
        let (session, rows) = self.lock(&lock).await?;
        let undecided = rows.iter().filter(|row| row.must_apply());
        let undecided: Vec<Member> = undecided.map(|row| row.member.clone()).collect();
        if let Some(misfits) = steps::find_misfits(service, batch, &undecided) {
            database.roll_back(session, &rollback).await?;
            return Ok(Decided::Without(misfits));
        }
        let Some(first) = rows.first() else {
            database.roll_back(session, &rollback).await?;
            // An earlier attempt may have cancelled the reservation with a commit that is not durable yet. A
            // shared journal needs no flush: if the reservation reappears after a server crash, any process
            // can cancel it again.
            if matches!(end, End::Cancel) && !database.names().shares_journal {
                database.flush().await?;
            }
            return Ok(Decided::Missing);
        };
        let mut ended = match (first.state, end) {
            (RowState::PartlyApplied, _) => Err(Failure::Ended),
            (RowState::Committed, End::Cancel) => Err(Failure::Lost(
                "it is committed and cannot be cancelled".to_owned(),
            )),
            (RowState::Committed, End::Confirm) => Ok(()),
            (RowState::Reserved, _) => {
                let (mut own, within) = (self.steps(&session), method_timeout(batch.len(), TIMEOUT));
                kill_if_cancelled(
                    database,
                    &session,
                    within,
                    steps::apply(&mut own, end, &undecided),
                )
                .await?
            }
        };
        if ended.is_ok() {
            let record = match end {
                End::Confirm => &statements.confirm,
                End::Cancel => &statements.cancel,
            };
            ended = with_timeout(session.commit(&format!("{record}{restore}"))).await?;
        }
        let Err(failure) = ended else {
            session.end();
            return Ok(Decided::Applied);
        };
        // Releases the row locks for the next attempt.
        let rolled_back = database.roll_back(session, &rollback).await;
        match failure {
            Failure::Ended => Err(partly_applied(&statements)),
            failure => rolled_back.and(Err(failure.into())),
        }
    }

    /// Begins an SQL transaction with these statements, which lock and read the rows of reservations.
    async fn lock(&self, statements: &str) -> Result<(Session, Vec<LockedRow>), ResourceError> {
        let (session, found) = self.database.finish_reading(statements).await?;
        Ok((session, found.into_iter().filter_map(LockedRow::new).collect()))
    }

    /// Whether the stored operation of a reservation takes over holds.
    pub(super) async fn has_promised_holds(&self, transaction: TransactionId) -> Result<bool, ResourceError> {
        let lock = DecisionStatements::new(self.database.names(), &[transaction]).lock;
        let (session, found) = self.lock(&format!("{BEGIN}; {lock}")).await?;
        self.database.roll_back(session, ROLLBACK).await?;
        Ok(found.iter().any(|row| holds_of(&row.member.operation).is_some()))
    }
}

/// The error that sets a branch aside because a retry could repeat effects.
fn partly_applied(statements: &DecisionStatements) -> ResourceError {
    ResourceError::promise_lost(format!(
        "a confirm or cancel ended its SQL transaction itself (COMMIT, ROLLBACK, or a statement that commits), or continued after a \
         deadlock, so this decision may be partly applied. Complete it by hand, and settle it; or undo it, run `{}`, and restart the \
         corrected service",
        statements.clear_intent
    ))
}
