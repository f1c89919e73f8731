//! Replies to the first attempts of parallel calls. The stream delivers them here directly, which is cheaper
//! than a future for each call (decision 17). The notices of all attempts arrive here, too.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use tonic::{Code, Status};
use unanimo_core::TransactionInput;
use unanimo_proto::ParticipantAnswer;
use unanimo_transport::exchange::{self, Listener, NoticeHandler, PendingCall};

use super::attempt::{AddressedCall, Attempt, FailedAttempt};
use crate::driver::participant_calls::address_state::OpenCall;
use crate::driver::participant_calls::client::Participants;
use crate::driver::participant_calls::messages::{MemberCall, Messages};

/// A sent call that awaits its reply.
pub(super) struct SentCall {
    to: AddressedCall,
    attempt: Attempt,
    sent: Instant,
    _open: OpenCall,
}

/// A call to be retried.
pub(super) struct FailedCall {
    pub(super) to: AddressedCall,
    /// None if the call was not executed, because the participant does not support streams.
    pub(super) failed: Option<FailedAttempt>,
}

type CallResult = Result<TransactionInput, FailedCall>;

impl SentCall {
    pub(super) fn new(to: AddressedCall, attempt: Attempt) -> Self {
        Self {
            _open: attempt.connection().state().begin_call(),
            sent: Instant::now(),
            to,
            attempt,
        }
    }

    fn reply(self, participants: &Participants, answer: Result<ParticipantAnswer, Status>) -> CallResult {
        let (to, connection) = (self.to, Arc::clone(self.attempt.connection()));
        if matches!(&answer, Err(error) if error.code() == Code::Unimplemented) {
            return Err(FailedCall { to, failed: None });
        }
        let replied = self.attempt.finish(participants, &to, answer);
        if replied.is_ok() && matches!(to.call, MemberCall::Prepare { .. }) {
            connection.health().record_vote_latency(self.sent.elapsed());
        }
        replied.map_err(|failed| FailedCall {
            to,
            failed: Some(failed),
        })
    }
}

pub(super) struct ReplySet {
    // Weak: the connections in `Participants` hold the reply sets of their pending calls.
    participants: Weak<Participants>,
    state: Mutex<ReplySetState>,
}

#[derive(Default)]
struct ReplySetState {
    /// Indexed by the number of the call. None once the call has a reply.
    sent: Vec<Option<SentCall>>,
    /// Number of calls that have a reply.
    answered: usize,
    /// Replies that were not taken yet.
    replies: Vec<CallResult>,
    waker: Option<Waker>,
    /// Further replies are discarded.
    closed: bool,
}

impl ReplySetState {
    fn is_done(&self) -> bool {
        self.answered == self.sent.len() && self.replies.is_empty()
    }
}

impl ReplySet {
    pub(super) fn new(participants: &Arc<Participants>, calls: usize) -> Arc<Self> {
        let state = ReplySetState {
            sent: Vec::with_capacity(calls),
            ..ReplySetState::default()
        };
        Arc::new(Self {
            participants: Arc::downgrade(participants),
            state: Mutex::new(state),
        })
    }

    /// Adds a call that is about to be sent, and returns its number.
    pub(super) fn add(&self, call: SentCall) -> usize {
        let mut state = self.lock();
        state.sent.push(Some(call));
        state.sent.len() - 1
    }

    /// Removes the last call, which could not be sent.
    pub(super) fn pop_unsent(&self) -> Option<AddressedCall> {
        let sent = self.lock().sent.pop()??;
        Some(sent.to)
    }

    /// Resolves when there are replies to take. Cancel safe.
    pub(super) async fn ready(&self) {
        poll_fn(|context| self.poll_ready(context)).await;
    }

    fn poll_ready(&self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if !state.replies.is_empty() {
            return Poll::Ready(());
        }
        let waker = state.waker.as_ref();
        if !waker.is_some_and(|waker| waker.will_wake(context.waker())) {
            state.waker = Some(context.waker().clone());
        }
        Poll::Pending
    }

    /// Takes the replies that have arrived since the last `take`.
    pub(super) fn take(&self) -> Vec<CallResult> {
        std::mem::take(&mut self.lock().replies)
    }

    /// Whether every call has a reply, and every reply was taken.
    pub(super) fn is_done(&self) -> bool {
        self.lock().is_done()
    }

    /// Empties the set for the calls of the next phase, if it [is done](Self::is_done). Emptying it earlier
    /// could match a late reply to a new call.
    pub(super) fn reset_if_done(&self) -> bool {
        let mut state = self.lock();
        let is_done = state.is_done();
        if is_done {
            state.sent.clear();
            state.answered = 0;
        }
        is_done
    }

    /// Discards all replies, and cancels unsent calls. `pending` is indexed by call number.
    pub(super) fn close(&self, pending: &[PendingCall<exchange::Participants>]) {
        let (sent, _replies) = {
            let mut state = self.lock();
            state.closed = true;
            (
                std::mem::take(&mut state.sent),
                std::mem::take(&mut state.replies),
            )
        };
        for (sent, pending) in sent.iter().zip(pending) {
            if sent.is_some() {
                pending.forget();
            }
        }
    }

    /// The handler for the notice of this call, if the call asks for one.
    pub(super) fn notice_handler(
        self: &Arc<Self>,
        messages: &Messages,
        to: &AddressedCall,
    ) -> Option<NoticeHandler<ParticipantAnswer>> {
        if !messages.wants_notice(&to.call) {
            return None;
        }
        let (set, participant) = (Arc::clone(self), to.participant.clone());
        Some(Box::new(move |notice: ParticipantAnswer| {
            // A wrong sender is reported when its reply arrives.
            let is_ours = |participants: Arc<Participants>| participants.cluster == notice.cluster;
            if notice.participant == participant && set.participants.upgrade().is_some_and(is_ours) {
                Self::push(set.lock(), Ok(TransactionInput::Applied { participant }));
            }
        }))
    }

    fn put(&self, reply: CallResult) {
        let mut state = self.lock();
        state.answered += 1;
        Self::push(state, reply);
    }

    fn push(mut state: MutexGuard<'_, ReplySetState>, reply: CallResult) {
        if state.closed {
            return;
        }
        state.replies.push(reply);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, ReplySetState> {
        self.state.lock()
    }
}

impl Listener<ParticipantAnswer> for ReplySet {
    fn on_answer(&self, number: usize, answer: Result<ParticipantAnswer, Status>) {
        let sent = self.lock().sent.get_mut(number).and_then(Option::take);
        if let (Some(sent), Some(participants)) = (sent, self.participants.upgrade()) {
            self.put(sent.reply(&participants, answer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_reused_only_after_its_last_reply_was_taken() {
        // The state while `on_answer` has taken the call but is still evaluating its reply.
        let state = ReplySetState {
            sent: vec![None],
            ..ReplySetState::default()
        };
        let set = ReplySet {
            participants: Weak::new(),
            state: Mutex::new(state),
        };
        assert!(!set.reset_if_done());
        set.put(Ok(TransactionInput::TimerFired));
        assert!(!set.reset_if_done());
        assert_eq!(set.take().len(), 1);
        assert!(set.reset_if_done());
        let state = set.lock();
        assert_eq!((state.sent.len(), state.answered), (0, 0));
    }
}
