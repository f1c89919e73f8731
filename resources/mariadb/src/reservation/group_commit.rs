//! Group commit: confirms several reservations in one SQL transaction.
//!
//! A batch is optimistic. It waits for no lock, so it adds no deadlock although it locks rows in any order. After a conflict or any other
//! failure it rolls back, and each of its calls confirms alone, and reports its own error.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;
use unanimo_participant::{ResourceError, TransactionId};

use super::decision::End;
use super::{Reservation, Reservations, batch_statements};
use crate::branch::confirm_queue::{BatchOutcome, QueuedConfirm};
use crate::connections::deadline::{TIMEOUT, with_timeout};
use crate::connections::failure::Failure;
use crate::connections::session::{RELEASE_GUARD, Session, Start};
use crate::metrics::count_group_commit;

/// After this time a batch begins no further confirm, because reserves may be waiting for its row locks.
const MAX_DURATION: Duration = Duration::from_millis(100);

impl<R: Reservation> Reservations<R> {
    pub(super) async fn confirm_in_batch(
        &self,
        transaction: TransactionId,
        linger: Duration,
    ) -> BatchOutcome {
        let run = |batch| async {
            if let Err(error) = self.run_batch(batch).await {
                let participant = &self.database.names().participant;
                self.database.batch_admission().record_failure();
                count_group_commit(participant, "failed");
                tracing::debug!(%participant, %error, "group commit failed");
            }
        };
        self.database.confirm_queue().join(transaction, linger, run).await
    }

    async fn run_batch(&self, batch: Vec<QueuedConfirm>) -> Result<(), ResourceError> {
        let (database, names) = (&self.database, self.database.names());
        let _permit = database
            .decision_queue()
            .admit_batch(batch.len(), TIMEOUT)
            .await?;
        if database.batch_admission().is_disabled() {
            return Ok(());
        }
        let lock = batch_statements::lock(names);
        let keys = batch_statements::keys(names, &batch);
        // An early return closes the connection, so that no other decision inherits the disabled lock waits.
        let (mut session, rows) = database.finish_reading(Start::EarlyWith(&lock, &keys)).await?;
        let mut begun = Vec::new();
        let applied = self.apply_batch(&session, batch, rows.into_iter().collect(), &mut begun);
        let committed = match with_timeout(applied).await? {
            Ok(()) if begun.is_empty() => Err(Failure::Busy(
                "no reservation is available to the batch".to_owned(),
            )),
            Ok(()) => {
                let keys = batch_statements::keys(names, &begun);
                with_timeout(session.commit(&batch_statements::mark(names), keys)).await?
            }
            Err(failure) => Err(check_guard(&session, failure).await),
        };
        let Err(failure) = committed else {
            session.end();
            database.batch_admission().record_commit();
            count_group_commit(&names.participant, "committed");
            report_all(begun, BatchOutcome::Committed);
            return Ok(());
        };
        if let Failure::Ended = failure {
            database.batch_admission().disable();
            tracing::warn!(participant = %names.participant, "group commit disabled until a restart: a confirm ended its SQL transaction");
            report_all(begun, BatchOutcome::Ended);
        }
        database
            .roll_back(session, &batch_statements::roll_back())
            .await?;
        Err(failure.into())
    }

    /// Runs the confirms that have a locked reservation in `operations`, in arrival order, and moves them to `begun`.
    async fn apply_batch(
        &self,
        session: &Session,
        batch: Vec<QueuedConfirm>,
        mut operations: HashMap<Vec<u8>, Option<Vec<u8>>>,
        begun: &mut Vec<QueuedConfirm>,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + MAX_DURATION;
        for confirm in batch.into_iter().take_while(|_| Instant::now() < deadline) {
            let transaction = confirm.transaction;
            let Some(operation) = operations.remove(transaction.to_string().as_bytes()) else {
                continue;
            };
            begun.push(confirm);
            let applied = self.apply(session, transaction, End::Confirm, operation.as_deref());
            // The participant would blame a panic on the leader's transaction.
            let applied = AssertUnwindSafe(applied).catch_unwind().await;
            applied.map_err(|_| Failure::Refused("a confirm panicked".to_owned()))??;
        }
        // If one confirm has cancelled a statement, the later ones have read the wrong replies, and may have missed an error.
        session.check_replies().await
    }
}

fn report_all(confirms: Vec<QueuedConfirm>, outcome: BatchOutcome) {
    for confirm in confirms {
        confirm.report(outcome);
    }
}

/// Replaces a confirm's failure with [`Failure::Ended`] if the service has ended the SQL transaction. Otherwise that failure would hide the
/// commit of an earlier confirm, and the fallback would repeat its effects.
async fn check_guard(session: &Session, failure: Failure) -> Failure {
    if matches!(failure, Failure::RolledBack(_) | Failure::Unavailable(_)) {
        return failure;
    }
    match with_timeout(session.run(RELEASE_GUARD)).await {
        Ok(Err(Failure::Ended)) => Failure::Ended,
        _ => failure,
    }
}
