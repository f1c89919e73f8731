//! Handles a message in a distributed transaction.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;
use unanimo_client::{
    AbortReason, Client, Decision, ErrorReason, IdempotencyKey, KeyError, Operation, ParticipantId,
    SubmitError,
};
use unanimo_sql::{BoxError, Database};

use super::mark::hash;
use super::{Inbox, Mark};
use crate::message::Message;

/// The reason with which a branch votes No if [`Inbox::once`] has returned false.
pub const HANDLED: &str = "the message was handled before";

const MARK_MISSING: &str = "a branch has found the message's mark, but the database lacks it: the server has lost it in a crash, or the \
                            branch marks the message in a database other than the one passed to Inbox::submit";

impl Inbox {
    /// Handles a message in a distributed transaction: every branch commits, or none does.
    ///
    /// One of the branches, usually the consumer's own service, marks the message in `database` with
    /// [`once`](Self::once), and votes No with the reason [`HANDLED`] if it is not new. The operation of this
    /// branch carries the [`Mark`]. So the mark, the effects in all services and the messages in their
    /// outboxes commit together.
    ///
    /// Processes that handle the message at the same time share one transaction, by an idempotency key. If
    /// that transaction was aborted at an earlier attempt, the branches run again. If an earlier delivery has
    /// committed, the result is `Commit`, too: this call looks for the message's mark in `database`. To
    /// commit a local change after an abort, such as a rejection, mark the message in `database`, in the SQL
    /// transaction of that change.
    ///
    /// # Errors
    ///
    /// As [`Client::submit_with_key`], or `database` cannot be reached, or lacks a mark that the branch has
    /// found. The outcome may be unknown: the handler should return the error, and the next attempt learns
    /// the outcome. Also refuses a message from before the window, as [`once`](Self::once) does.
    pub async fn submit(
        &self,
        client: &Client,
        database: &impl Database,
        message: &Message,
        branches: Vec<(ParticipantId, Operation)>,
        timeout: Duration,
    ) -> Result<Decision, BoxError> {
        let (began, started) = (SystemTime::now(), Instant::now());
        let mark = Mark::from(message);
        if let Err(error) = self.refuse_late(&mark) {
            let is_handled = self.has(database.connect().await?, message).await?;
            return is_handled.then_some(Decision::Commit).ok_or(error);
        }
        let key = self.idempotency_key(&mark)?;
        let new_abort = match client.submit_with_key(&key, branches.clone(), timeout).await {
            Ok((transaction, Decision::Abort(reason))) => {
                // A transaction from before this call belongs to an earlier attempt with the same idempotency
                // key. The cause of its abort may have been temporary, so the branches run again.
                let created_at = UNIX_EPOCH + Duration::from_millis(transaction.timestamp().unix_ms() + 1);
                (created_at > began && !is_duplicate(&reason)).then_some(reason)
            }
            Ok((_, Decision::Commit)) => return Ok(Decision::Commit),
            // The operations differ from those of an earlier attempt with this key: the service was upgraded,
            // or the mark has a different offset. Or a restored cluster refuses the key; the mark alone keeps
            // the effects from being repeated.
            Err(SubmitError::Refused {
                reason: ErrorReason::RequestMismatch | ErrorReason::WrongCluster,
                ..
            }) => None,
            Err(error) => return Err(error.into()),
        };
        // The abort reason may be another branch's No vote even if the message is a duplicate, so only the
        // mark shows whether the message was handled.
        if self.has(database.connect().await?, message).await? {
            return Ok(Decision::Commit);
        }
        if let Some(reason) = new_abort {
            return Ok(Decision::Abort(reason));
        }
        let left = timeout.saturating_sub(started.elapsed());
        let submitted = client.submit(client.new_transaction(), branches, left).await;
        Ok(match submitted? {
            // Checks the database again, because the mark that the branch has seen may not have been durable.
            Decision::Abort(reason) if is_duplicate(&reason) => {
                match self.has(database.connect().await?, message).await? {
                    true => Decision::Commit,
                    false => return Err(MARK_MISSING.into()),
                }
            }
            decision => decision,
        })
    }

    fn idempotency_key(&self, mark: &Mark) -> Result<IdempotencyKey, KeyError> {
        let key = format!("{} {}", self.consumer, mark.id());
        IdempotencyKey::new(&key).or_else(|_| IdempotencyKey::new(&hash(&key)))
    }
}

fn is_duplicate(reason: &AbortReason) -> bool {
    matches!(reason, AbortReason::VotedNo { reason, .. } if reason.text() == HANDLED)
}
