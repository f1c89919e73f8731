//! Group commit: confirms several reservations in one SQL transaction.
//!
//! A batch is optimistic. It waits for no lock, so it adds no deadlock although it locks rows in any order.
//! After a conflict or any other failure it rolls back, and each of its calls retries individually, and
//! reports its own error.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt as _;
use mysql_async::Params;
use tokio::time::Instant;
use unanimo_core::Reason;
use unanimo_participant::database::reservations::steps::End;
use unanimo_participant::{ParticipantId, ResourceError, TransactionId};

use super::batch_admission::BatchAdmission;
use super::cancelled_call::kill_if_cancelled;
use super::confirm_queue::{BatchOutcome, ConfirmQueue, QueuedConfirm};
use super::decision_statements::{BatchStatements, Columns, LockedRow, batch_keys};
use super::{Reservation, Reservations};
use crate::connections::failure::{Failure, READ_ONLY, TIMEOUT, with_timeout};
use crate::connections::session::{Session, with_literals};
use crate::metrics::count_group_commit;
use crate::names::Names;

/// After this time a batch begins no further confirm, because reserves may be waiting for its row locks.
const MAX_DURATION: Duration = Duration::from_millis(100);

/// The state of group commit in one process.
pub(super) struct GroupCommit {
    queue: ConfirmQueue,
    admission: BatchAdmission,
    statements: BatchStatements,
}

/// A confirm whose reservation the batch has locked.
struct LockedConfirm {
    call: QueuedConfirm,
    operation: Vec<u8>,
}

impl GroupCommit {
    pub(super) fn new(names: &Names) -> Self {
        Self {
            queue: ConfirmQueue::default(),
            admission: BatchAdmission::default(),
            statements: BatchStatements::new(names),
        }
    }

    /// Whether this attempt of a commit may join a batch.
    pub(super) fn admit(&self, transaction: TransactionId) -> bool {
        self.admission.admit(transaction)
    }

    /// Forgets a commit that has ended.
    pub(super) fn forget(&self, transaction: TransactionId) {
        self.admission.forget(transaction);
    }

    /// Ends batching for this run.
    pub(super) fn disable(&self, participant: &ParticipantId) {
        if !self.admission.is_disabled() {
            self.admission.disable();
            tracing::warn!(%participant, "group commit disabled until a restart: a confirm or cancel ended its SQL transaction");
        }
    }
}

impl<R: Reservation> Reservations<R> {
    pub(super) async fn confirm_in_batch(
        &self,
        transaction: TransactionId,
        linger: Duration,
    ) -> BatchOutcome {
        let run = |batch| async {
            let (admission, participant) = (
                &self.decisions.group_commit.admission,
                &self.database.names().participant,
            );
            let committed = self.run_batch(batch).await;
            count_group_commit(participant, &committed);
            match committed {
                Ok(()) => admission.record_commit(),
                Err(error) => {
                    admission.record_failure();
                    tracing::debug!(%participant, %error, "group commit failed");
                }
            }
        };
        self.decisions
            .group_commit
            .queue
            .join(transaction, linger, run)
            .await
    }

    async fn run_batch(&self, batch: Vec<QueuedConfirm>) -> Result<(), ResourceError> {
        let (database, statements) = (&self.database, &self.decisions.group_commit.statements);
        let _permit = database
            .decision_queue()
            .admit_batch(batch.len(), TIMEOUT)
            .await?;
        if self.decisions.group_commit.admission.is_disabled() {
            return Err(ResourceError::unavailable("disabled while the batch was waiting"));
        }
        let all = batch_keys(batch.iter().map(|call| call.transaction));
        // An early return closes the connection, so that no other decision inherits the disabled lock waits.
        let (session, rows) = database
            .finish_reading(&with_literals(&statements.lock, all))
            .await?;
        let mut batch = select_locked(batch, rows);
        let applying = self.apply_batch(&session, &mut batch);
        let mut committed = kill_if_cancelled(database, &session, applying).await?;
        if committed.is_ok() {
            committed = with_timeout(session.commit(&statements.confirm, keys(&batch))).await?;
        }
        let Err(failure) = committed else {
            session.end();
            report_all(batch, BatchOutcome::Committed);
            return Ok(());
        };
        // A confirm has ended the transaction. The individual attempts find the intents if it has committed
        // them.
        if failure.has_code(READ_ONLY) {
            self.decisions.group_commit.disable(&database.names().participant);
        }
        // The intents do not suffice: the service may have rolled them back.
        if let Failure::Ended = failure {
            report_all(batch, BatchOutcome::Ended);
        }
        database.roll_back(session, &statements.roll_back).await?;
        Err(failure.into())
    }

    /// Runs the confirms in arrival order. Removes those that have not begun within [`MAX_DURATION`].
    async fn apply_batch(&self, session: &Session, batch: &mut Vec<LockedConfirm>) -> Result<(), Failure> {
        if batch.is_empty() {
            return Err(Reason::busy("no reservation is available to the batch").into());
        }
        let statements = &self.decisions.group_commit.statements;
        session.change(&statements.set_intents, keys(batch)).await?;
        let (deadline, mut begun) = (Instant::now() + MAX_DURATION, 0);
        for confirm in batch.iter().take_while(|_| Instant::now() < deadline) {
            begun += 1;
            let applied = self.apply(
                session,
                confirm.call.transaction,
                End::Confirm,
                &confirm.operation,
            );
            // Catches a panic, because the participant would attribute it to the transaction of the batch's
            // leader.
            let applied = AssertUnwindSafe(applied).catch_unwind().await;
            applied.map_err(|_| Reason::failed("a confirm panicked"))??;
        }
        // If one confirm has cancelled a statement, the later ones have read the wrong replies, and may have
        // missed an error.
        session.check_replies().await?;
        let remaining = batch.split_off(begun);
        if !remaining.is_empty() {
            session
                .change(&statements.clear_intents, keys(&remaining))
                .await?;
        }
        Ok(())
    }
}

/// Keeps one call for each locked reservation that has to be confirmed. The other calls continue
/// individually.
fn select_locked(calls: Vec<QueuedConfirm>, rows: Vec<Columns>) -> Vec<LockedConfirm> {
    let rows = rows
        .into_iter()
        .filter_map(LockedRow::new)
        .filter(LockedRow::must_apply);
    let mut operations: HashMap<_, _> = rows.map(|row| (row.transaction, row.operation)).collect();
    let locked = calls.into_iter().filter_map(|call| {
        let operation = operations.remove(call.transaction.to_string().as_bytes())?;
        Some(LockedConfirm { call, operation })
    });
    locked.collect()
}

fn keys(confirms: &[LockedConfirm]) -> Params {
    batch_keys(confirms.iter().map(|confirm| confirm.call.transaction))
}

fn report_all(confirms: Vec<LockedConfirm>, outcome: BatchOutcome) {
    for confirm in confirms {
        confirm.call.report(outcome);
    }
}
