//! Parallel calls to the members of one transaction.
//!
//! The first attempt of each call goes over the stream to the member, batched with the calls of other
//! transactions. A failed call is retried individually, and the retry may be a unary call.

mod attempt;
mod reply_set;
mod retry;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use unanimo_core::{ParticipantId, TransactionInput};
use unanimo_proto::{ErrorReason, reason_of};
use unanimo_trace::Span;
use unanimo_transport::exchange::{self, PendingCall};

use self::attempt::{AddressedCall, Attempt, FailedAttempt};
use self::reply_set::{FailedCall, ReplySet, SentCall};
pub(crate) use self::retry::FailedCalls;
use self::retry::{Retry, TransactionFailures};
use crate::driver::participant_calls::client::Participants;
use crate::driver::participant_calls::failover::can_fail_over;
use crate::driver::participant_calls::messages::{MemberCall, Messages};

/// The calls of one transaction. Dropping this cancels them: unsent calls are never sent, and replies are
/// discarded.
pub(crate) struct FanOut {
    participants: Arc<Participants>,
    messages: Messages,
    replies: Arc<ReplySet>,
    /// The first attempts, indexed by the call numbers that `replies` assigns.
    pending: Vec<PendingCall<exchange::Participants>>,
    /// Each resolves to the reply, or to None if a delivery is left to the sweep. The set is created at the
    /// first retry, because creating it allocates.
    retries: Option<FuturesUnordered<BoxFuture<'static, Option<TransactionInput>>>>,
    /// Results of retries that were not taken yet.
    retried: Vec<TransactionInput>,
    /// None before the first retry.
    failures: Option<TransactionFailures>,
}

/// The result of a call.
pub(crate) enum CallOutcome {
    /// The reply of the member, or its notice that it has applied a Commit.
    Replied(TransactionInput),
    /// The member has not voted, because calls to it fail; they are retried.
    VoteDelayed {
        member: ParticipantId,
        /// Whether the member has refused the call because of its own limits.
        is_overloaded: bool,
    },
}

impl FanOut {
    pub(crate) fn new(participants: &Arc<Participants>, messages: Messages) -> Self {
        let members = messages.members.len();
        Self {
            participants: Arc::clone(participants),
            messages,
            replies: ReplySet::new(participants, members),
            pending: Vec::with_capacity(members),
            retries: None,
            retried: Vec::new(),
            failures: None,
        }
    }

    /// To be called before the first call.
    pub(crate) fn begin(&mut self) {
        self.messages.watermark = self.participants.watermark();
    }

    /// Calls one member until it replies. A delivery to an unreachable participant may be left to the sweep.
    pub(crate) fn call(&mut self, participant: ParticipantId, call: MemberCall) {
        let to = AddressedCall { participant, call };
        let permit = match to.call {
            MemberCall::Prepare { .. } => None,
            MemberCall::Deliver { .. } => match self.participants.windows.of(&to.participant).try_acquire() {
                Some(permit) => Some(permit),
                None => return self.retry(to, None),
            },
        };
        // The retry reports the error, unless the member's data is lost and the delivery is skipped.
        let Ok(attempt) = Attempt::begin(&self.participants, &self.messages, &to, permit) else {
            return self.retry(to, None);
        };
        let message = attempt.message(&self.participants, &self.messages, &to);
        let (connection, listener) = (Arc::clone(attempt.connection()), Arc::clone(&self.replies));
        let on_notice = self.replies.notice_handler(&self.messages, &to);
        // Adds the call to the reply set before sending it, because the reply may come before `send` returns.
        let number = self.replies.add(SentCall::new(to, attempt));
        match connection.send(listener, number, message, on_notice) {
            Some(pending) => self.pending.push(pending),
            None => {
                if let Some(to) = self.replies.pop_unsent() {
                    self.retry(to, None);
                }
            }
        }
    }

    /// `failed` is None if the call was not made.
    fn retry(&mut self, to: AddressedCall, failed: Option<FailedAttempt>) {
        let retry = Box::new(Retry {
            participants: Arc::clone(&self.participants),
            messages: self.messages.clone(),
            to,
            notices: Arc::clone(&self.replies),
            failures: self.failures.get_or_insert_default().clone(),
        });
        self.retries
            .get_or_insert_default()
            .push(Box::pin(retry.until_answered(failed)));
    }

    /// Resolves when there are outcomes to take, or a delivery was left to the sweep. Cancel safe.
    pub(crate) async fn ready(&mut self) {
        tokio::select! {
            biased;
            () = self.replies.ready() => {}
            Some(Some(input)) = OptionFuture::from(self.retries.as_mut().map(|retries| retries.next())) => self.retried.extend(input),
        }
    }

    /// Takes the outcomes that have arrived since the last `take`.
    pub(crate) fn take(&mut self) -> Vec<CallOutcome> {
        let replies = self.replies.take();
        let mut outcomes = Vec::with_capacity(replies.len() + self.retried.len());
        for reply in replies {
            match reply {
                Ok(input) => outcomes.push(CallOutcome::Replied(input)),
                Err(FailedCall { to, failed }) => {
                    if let Some(FailedAttempt { error, .. }) = &failed
                        && !can_fail_over(error)
                        && matches!(to.call, MemberCall::Prepare { .. })
                    {
                        outcomes.push(CallOutcome::VoteDelayed {
                            member: to.participant.clone(),
                            is_overloaded: reason_of(error) == Some(ErrorReason::Overloaded),
                        });
                    }
                    self.retry(to, failed);
                }
            }
        }
        outcomes.extend(self.retried.drain(..).map(CallOutcome::Replied));
        outcomes
    }

    pub(crate) fn span(&self) -> &Span {
        &self.messages.span
    }

    /// Whether every call has ended, and every outcome was taken.
    pub(crate) fn is_done(&self) -> bool {
        self.retries.iter().all(FuturesUnordered::is_empty)
            && self.retried.is_empty()
            && self.replies.is_done()
    }

    /// The failed calls since the last [`cancel`](Self::cancel).
    pub(crate) fn failed_calls(&self) -> BTreeMap<ParticipantId, FailedCalls> {
        let failures = self.failures.as_ref();
        failures.map(TransactionFailures::list).unwrap_or_default()
    }

    pub(crate) fn cancel(&mut self) {
        if !self.replies.reset_if_done() {
            self.replies.close(&self.pending);
            self.replies = ReplySet::new(&self.participants, self.messages.members.len());
        }
        self.pending.clear();
        self.retries = None;
        self.retried.clear();
        self.failures = None;
    }
}

impl Drop for FanOut {
    fn drop(&mut self) {
        self.replies.close(&self.pending);
    }
}
