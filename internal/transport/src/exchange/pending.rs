//! Calls of one stream that wait to be sent or answered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;
use tonic::Status;

use super::{Exchange, NumberedMessage, batch_size};

/// Timeouts are checked this many times per timeout period.
const CHECKS_PER_TIMEOUT: u32 = 10;

/// Receives the answers of many calls, from any task.
pub trait Listener<A>: Send + Sync {
    /// The answer to the call that was made with this number. The stream holds none of its locks during this
    /// callback.
    fn on_answer(&self, number: usize, answer: Result<A, Status>);
}

/// Receives the first [notice](Exchange::is_notice) of one call. The stream holds none of its locks during
/// this callback.
pub type NoticeHandler<A> = Box<dyn FnOnce(A) + Send>;

/// The recipient of a call's answer.
pub(super) enum ReplyTo<A> {
    /// A task that waits for this call alone.
    Caller(oneshot::Sender<Result<A, Status>>),
    /// A listener for many calls, and the number by which it identifies this call.
    Listener(Arc<dyn Listener<A>>, usize),
}

impl<A> ReplyTo<A> {
    fn send(self, answer: Result<A, Status>) {
        match self {
            // The send fails only if the caller has stopped waiting and needs no answer.
            Self::Caller(caller) => drop(caller.send(answer)),
            Self::Listener(listener, number) => listener.on_answer(number, answer),
        }
    }
}

/// The calls of one stream that have no answer.
pub(super) struct PendingCalls<E: Exchange> {
    state: Mutex<PendingState<E>>,
    /// Notified when a call is added while no other is pending.
    first_pending: Notify,
}

struct PendingState<E: Exchange> {
    /// Calls without an answer, sent or not, by number. Answers arrive roughly in the order of their calls,
    /// so most removals are near an end of the deque, where they are cheap.
    unanswered: VecDeque<NumberedMessage<UnansweredCall<E>>>,
    /// The subset that has not been sent, in order.
    unsent: VecDeque<NumberedMessage<E::Call>>,
    next: u64,
    /// The sending task, while it has nothing to send.
    sender: Option<Waker>,
    /// No more calls are added.
    closed: bool,
    /// Number of timeout checks so far.
    checks: u64,
    /// Why the stream is broken, if it is.
    broken: Option<Status>,
}

struct UnansweredCall<E: Exchange> {
    /// The number of timeout checks that had run when the call was queued. It gives the call's age without a
    /// timer per call, which would cost as much as sending the call.
    checks: u64,
    on_notice: Option<NoticeHandler<E::Answer>>,
    reply_to: ReplyTo<E::Answer>,
}

/// Handle of one pending call.
pub struct PendingCall<E: Exchange> {
    calls: Arc<PendingCalls<E>>,
    number: u64,
}

impl<E: Exchange> PendingCall<E> {
    /// Discards the answer. Returns true if the call was still queued, in which case it is never sent.
    pub fn forget(&self) -> bool {
        let mut state = self.calls.lock();
        let was_unsent = state.remove_unsent(self.number);
        let forgotten = state.remove_unanswered(self.number);
        drop(state);
        drop(forgotten);
        was_unsent
    }
}

impl<E: Exchange> PendingState<E> {
    fn find_unanswered(&self, number: u64) -> Option<usize> {
        let index = self
            .unanswered
            .binary_search_by_key(&number, |(number, _)| *number);
        index.ok()
    }

    fn remove_unanswered(&mut self, number: u64) -> Option<UnansweredCall<E>> {
        let (_, call) = self.unanswered.remove(self.find_unanswered(number)?)?;
        Some(call)
    }

    fn take_notice_handler(&mut self, number: u64) -> Option<NoticeHandler<E::Answer>> {
        let index = self.find_unanswered(number)?;
        self.unanswered[index].1.on_notice.take()
    }

    /// Returns true if the call was still queued, in which case it is never sent.
    fn remove_unsent(&mut self, number: u64) -> bool {
        let index = self.unsent.binary_search_by_key(&number, |(number, _)| *number);
        index.is_ok_and(|index| self.unsent.remove(index).is_some())
    }
}

impl<E: Exchange> PendingCalls<E> {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::new(PendingState {
                unanswered: VecDeque::new(),
                unsent: VecDeque::new(),
                next: 1,
                sender: None,
                closed: false,
                checks: 0,
                broken: None,
            }),
            first_pending: Notify::new(),
        }
    }

    /// Queues a call. If the stream is broken, the call is returned with the reason.
    pub(super) fn add(
        self: &Arc<Self>,
        call: E::Call,
        on_notice: Option<NoticeHandler<E::Answer>>,
        reply_to: ReplyTo<E::Answer>,
    ) -> Result<PendingCall<E>, (E::Call, Status)> {
        let mut state = self.lock();
        if let Some(error) = &state.broken {
            return Err((call, error.clone()));
        }
        let number = state.next;
        state.next += 1;
        let (checks, is_first) = (state.checks, state.unanswered.is_empty());
        let unanswered = UnansweredCall {
            checks,
            on_notice,
            reply_to,
        };
        state.unanswered.push_back((number, unanswered));
        state.unsent.push_back((number, call));
        let sender = state.sender.take();
        drop(state);
        if let Some(sender) = sender {
            sender.wake();
        }
        if is_first {
            self.first_pending.notify_one();
        }
        let calls = Arc::clone(self);
        Ok(PendingCall { calls, number })
    }

    /// No more calls are added; the queued ones are still sent.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        let sender = state.sender.take();
        drop(state);
        if let Some(sender) = sender {
            sender.wake();
        }
    }

    /// Ready with true when a call waits to be sent, and with false when no further call will be added.
    pub(super) fn poll_unsent(&self, context: &mut Context<'_>) -> Poll<bool> {
        let mut state = self.lock();
        if !state.unsent.is_empty() {
            return Poll::Ready(true);
        }
        if state.closed {
            return Poll::Ready(false);
        }
        state.sender = Some(context.waker().clone());
        Poll::Pending
    }

    /// Takes the next batch of unsent calls. The first call always fits.
    pub(super) fn take_batch(&self) -> Vec<NumberedMessage<E::Call>> {
        let mut state = self.lock();
        let count = batch_size(state.unsent.iter().map(|(_, call)| E::bytes(call)));
        state.unsent.drain(..count).collect()
    }

    /// Passes each notice and answer to its caller. One for an unknown call is dropped: its caller has
    /// stopped waiting.
    pub(super) fn answer(&self, answers: Vec<NumberedMessage<Result<E::Answer, Status>>>) {
        let mut state = self.lock();
        let (mut notices, mut found) = (Vec::new(), Vec::new());
        for (number, answer) in answers {
            match answer {
                Ok(notice) if E::is_notice(&notice) => {
                    notices.extend(state.take_notice_handler(number).map(|handler| (handler, notice)));
                }
                answer => found.extend(state.remove_unanswered(number).map(|call| (call, answer))),
            }
        }
        drop(state);
        for (handler, notice) in notices {
            handler(notice);
        }
        for (call, answer) in found {
            call.reply_to.send(answer);
        }
    }

    /// Fails calls that have no answer within the timeout. Never returns.
    pub(super) async fn check_timeouts(&self, timeout: Option<Duration>) {
        let Some(timeout) = timeout else {
            return std::future::pending().await;
        };
        loop {
            // There is no timer while no call is pending.
            self.first_pending.notified().await;
            while self.fail_overdue(timeout) {
                sleep(timeout / CHECKS_PER_TIMEOUT).await;
            }
        }
    }

    /// Fails the calls that are older than the timeout, measuring their age in timeout checks. Returns false
    /// if no call is left.
    fn fail_overdue(&self, timeout: Duration) -> bool {
        let mut state = self.lock();
        state.checks += 1;
        let before = state.checks.saturating_sub(u64::from(CHECKS_PER_TIMEOUT));
        let mut overdue = Vec::new();
        // Calls are in order of arrival, so the first that is not overdue ends the search.
        while let Some((number, first)) = state.unanswered.front()
            && first.checks < before
        {
            let number = *number;
            overdue.extend(state.remove_unanswered(number));
            state.remove_unsent(number);
        }
        let has_pending = !state.unanswered.is_empty();
        drop(state);
        for call in overdue {
            call.reply_to.send(Err(timed_out(timeout)));
        }
        has_pending
    }

    /// Fails all calls, pending and future ones. The first error is kept.
    pub(super) fn fail(&self, error: Status) {
        let mut state = self.lock();
        let error = state.broken.get_or_insert(error).clone();
        let left = std::mem::take(&mut state.unanswered);
        state.unsent.clear();
        drop(state);
        for (_, call) in left {
            call.reply_to.send(Err(error.clone()));
        }
    }

    pub(super) fn is_broken(&self) -> bool {
        self.lock().broken.is_some()
    }

    fn lock(&self) -> MutexGuard<'_, PendingState<E>> {
        self.state.lock()
    }
}

pub(super) fn timed_out(timeout: Duration) -> Status {
    Status::deadline_exceeded(format!("call timed out after {timeout:?}"))
}
