//! Inquires about branches in doubt, in batches, until each has its decision (R5). A timeout never implies a
//! decision (R3).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use unanimo_client::{CallError, Client};
use unanimo_core::{BranchInput, TransactionId};
use unanimo_proto::identity::IdentityHeader;
use unanimo_proto::{ErrorReason, Inquiry, InquiryAnswer};

use crate::ParticipantOptions;
use crate::backoff::Jitter;
use crate::branch::{Branches, BranchesInDoubt, Requester};
use crate::lifecycle::Lifecycle;
use crate::statistics::Counters;
use unanimo_core::participant::{Backoff, INITIAL_INQUIRY_BACKOFF, MAX_INQUIRIES};

/// Timeout of one call. The client tries all nodes within it, and the next round retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum backoff of a branch whose inquiries are refused. The refusals last until an operator removes their
/// cause, and the next inquiry should follow soon after that.
const MAX_REFUSED_BACKOFF: Duration = Duration::from_secs(30);

pub(crate) struct Inquirer {
    pub(crate) client: Client,
    pub(crate) identity: IdentityHeader,
    pub(crate) options: Arc<ParticipantOptions>,
    pub(crate) branches: Arc<Branches>,
    pub(crate) in_doubt: Arc<BranchesInDoubt>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) jitter: Arc<Jitter>,
}

impl Inquirer {
    /// Runs until the participant stops.
    pub(crate) async fn run(self) {
        let mut rounds = Rounds::new(self.options.inquiry_pause_max);
        loop {
            // Both are cancel-safe.
            tokio::select! {
                () = self.lifecycle.stopping() => return,
                () = rounds.until_due(&self.in_doubt) => {}
            }
            let delay = self.jitter.of(rounds.backoff.next_delay());
            // A cancelled round has handled every answer that it received; the other branches inquire after
            // the participant's restart.
            let asked = tokio::select! {
                () = self.lifecycle.stopping() => return,
                asked = self.ask_round(delay, rounds.failures) => asked,
            };
            let begins_outage = rounds.record_round(&asked);
            match asked {
                Ok(_) => {}
                // Logged once per outage, not at every round.
                Err(error) if begins_outage => {
                    let (branches, _) = self.in_doubt.count_and_oldest();
                    tracing::warn!(participant = %self.options.name, branches, %error, "inquiry failed; branches stay in doubt");
                }
                Err(error) => {
                    tracing::debug!(participant = %self.options.name, %error, "inquiry failed again")
                }
            }
            // The next round includes branches that become due meanwhile.
            tokio::select! {
                () = self.lifecycle.stopping() => return,
                () = tokio::time::sleep(delay.min(INITIAL_INQUIRY_BACKOFF)) => {}
            }
        }
    }

    /// Inquires about every branch that is due. True if anything was decided.
    ///
    /// The first failed call ends the round, because the remaining calls would most likely fail too. After
    /// each failure the next round starts with another batch, so that a batch that always fails does not
    /// starve the other batches.
    async fn ask_round(&self, delay: Duration, failures: usize) -> Result<bool, CallError> {
        for transaction in self.in_doubt.take_due(delay) {
            self.branches
                .step(transaction, BranchInput::TimerFired, Requester::Internal);
        }
        let mut inquiries = self.in_doubt.take_inquiries();
        let batch = self.options.inquiry_batch.clamp(1, MAX_INQUIRIES);
        let batches = inquiries.len().div_ceil(batch).max(1);
        inquiries.rotate_left(failures % batches * batch);
        let mut decided = false;
        for batch in inquiries.chunks(batch) {
            decided |= self.ask(batch).await?;
        }
        Ok(decided)
    }

    async fn ask(&self, batch: &[Inquiry]) -> Result<bool, CallError> {
        self.counters.inquiry_calls.increment();
        self.counters.inquiries.add(batch.len() as u64);
        let identity = self.identity.known();
        let answers = self
            .client
            .inquire(&self.options.name, batch.to_vec(), CALL_TIMEOUT)
            .await?;
        let mut decided = false;
        for (transaction, answer) in answers {
            // An unsolicited answer is ignored, because the request that it concerns is unknown.
            let Some(inquiry) = batch.iter().find(|asked| asked.transaction == transaction) else {
                continue;
            };
            let input = match answer {
                InquiryAnswer::Undecided => {
                    self.in_doubt.note_adopted(transaction);
                    continue;
                }
                InquiryAnswer::Refused { reason, message } => {
                    self.handle_refusal(transaction, reason, &message);
                    continue;
                }
                InquiryAnswer::Decided(decision) => BranchInput::Answered {
                    request_hash: inquiry.request_hash,
                    decision,
                },
            };
            decided = true;
            let is_replaced = || self.identity.has_replaced(identity);
            self.branches
                .step_unless_replaced(transaction, input, Requester::Internal, is_replaced);
        }
        Ok(decided)
    }

    /// The branch stays prepared, and retries with a growing backoff (R3). Other branches are not affected.
    fn handle_refusal(&self, transaction: TransactionId, reason: Option<ErrorReason>, message: &str) {
        self.counters.inquiries_refused.increment();
        let (tx, participant) = (transaction, &self.options.name);
        // Only the first of consecutive refusals is logged as an error.
        if self
            .in_doubt
            .note_refused(transaction, self.jitter.of(MAX_REFUSED_BACKOFF))
        {
            tracing::error!(transaction = %tx, %participant, ?reason, message, "coordinators refused an inquiry; the branch stays in doubt until the cause is removed");
        } else {
            tracing::debug!(transaction = %tx, %participant, ?reason, message, "inquiry refused again");
        }
    }
}

/// Retry state across rounds of inquiries.
struct Rounds {
    backoff: Backoff,
    /// Whether an outage is ongoing: the last round failed, and its branches are still in doubt.
    is_failing: bool,
    /// The number of failed rounds.
    failures: usize,
}

impl Rounds {
    fn new(max_backoff: Duration) -> Self {
        Self {
            backoff: Backoff::new(INITIAL_INQUIRY_BACKOFF, max_backoff),
            is_failing: false,
            failures: 0,
        }
    }

    /// Waits until a branch is due. A wait longer than the maximum backoff ends an outage, because it shows
    /// that the coordinators have delivered the decisions of all branches that had inquired. Branches whose
    /// inquiries were refused do not count: they have a backoff of their own.
    async fn until_due(&mut self, in_doubt: &BranchesInDoubt) {
        let begun = Instant::now();
        in_doubt.wait_until_due().await;
        if self.backoff.reset_if_idle(begun.elapsed()) {
            self.is_failing = false;
        }
    }

    /// Records a round's result, in which `Ok(true)` means that a branch was decided. Returns true if the
    /// round begins an outage.
    fn record_round<E>(&mut self, asked: &Result<bool, E>) -> bool {
        if matches!(asked, Ok(true)) {
            self.backoff.reset();
        }
        let was_failing = std::mem::replace(&mut self.is_failing, asked.is_err());
        self.failures += usize::from(self.is_failing);
        self.is_failing && !was_failing
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;
    use unanimo_core::Timestamp;

    #[tokio::test(start_paused = true)]
    async fn an_outage_ends_once_the_decisions_are_delivered() {
        let max_backoff = INITIAL_INQUIRY_BACKOFF * 10;
        let [first, second] = [1, 2].map(|at| TransactionId::new(Timestamp::from_unix_ms(at), 0));
        let in_doubt = BranchesInDoubt::new(INITIAL_INQUIRY_BACKOFF);
        let mut rounds = Rounds::new(max_backoff);
        let failed = Err::<bool, _>("no leader");
        in_doubt.note_prepared(first, Timestamp::default());
        for round in 0..8 {
            rounds.until_due(&in_doubt).await;
            assert_eq!(in_doubt.take_due(rounds.backoff.next_delay()), [first]);
            assert_eq!(
                rounds.record_round(&failed),
                round == 0,
                "only the first failed round may begin an outage"
            );
            sleep(INITIAL_INQUIRY_BACKOFF).await;
        }
        assert_eq!(
            rounds.backoff.next_delay(),
            max_backoff,
            "the backoff must stay at its maximum while the branch is in doubt"
        );

        in_doubt.note_resolved(first);
        let next_outage = async {
            sleep(max_backoff).await;
            in_doubt.note_prepared(second, Timestamp::default());
        };
        tokio::join!(rounds.until_due(&in_doubt), next_outage);
        assert_eq!(rounds.backoff.next_delay(), INITIAL_INQUIRY_BACKOFF);
        assert!(
            rounds.record_round(&failed),
            "the failure must begin a new outage"
        );
    }
}
