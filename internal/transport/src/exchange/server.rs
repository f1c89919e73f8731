//! The server side of a stream: concurrent calls, with backpressure above a limit (R14).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::{BoxStream, FuturesUnordered, Stream, StreamExt as _};
use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use tonic::{Request, Status};
use unanimo_trace::TraceContext;

use super::batching::BatchYield;
use super::{Exchange, NumberedMessage, PER_MESSAGE, batch_size};
use crate::Peer;
use unanimo_proto::MalformedMessage;

/// Default limit for the calls of one stream whose answers have not been sent (R14), equal to the limit of
/// concurrent unary calls on a connection. At the limit the server stops reading (backpressure).
pub const MAX_PENDING: usize = 4096;

/// The answers of one stream, in the form that tonic expects.
pub type Answers<E> = BoxStream<'static, Result<<E as Exchange>::Answers, Status>>;

/// Wraps a streamed call as a unary request, with the caller in its extensions and the trace context in its
/// metadata.
pub(super) fn to_unary<M>(message: M, peer: Option<Peer>, trace: Option<TraceContext>) -> Request<M> {
    let mut request = Request::new(message);
    if let Some(trace) = trace {
        trace.write_to(request.metadata_mut().as_mut());
    }
    if let Some(peer) = peer {
        request.extensions_mut().insert(peer);
    }
    request
}

/// Runs `handler` for each call of a stream, concurrently, and sends each answer as soon as it is ready.
///
/// When `stopping` resolves, no more calls are accepted, and the stream ends after the last pending answer: a
/// graceful shutdown does not wait for clients to disconnect.
pub fn answer<E: Exchange, S, F>(
    calls: S,
    stopping: impl Future<Output = ()> + Send + 'static,
    handler: impl Fn(E::Call) -> F + Send + 'static,
) -> Answers<E>
where
    S: Stream<Item = Result<E::Calls, Status>> + Send + Unpin + 'static,
    F: Future<Output = Result<E::Answer, Status>> + Send + 'static,
{
    let begin = move |call: Result<E::Call, MalformedMessage>, responder: Responder<E>| match call {
        Ok(call) => Some(handler(call).map(move |answer| responder.send(answer)).boxed()),
        Err(malformed) => {
            responder.send(Err(malformed.into()));
            None
        }
    };
    serve::<E, S>(calls, stopping, MAX_PENDING, begin)
}

/// As [`answer`], without a future for each call: `begin` gets a [`Responder`], which any task may use at any
/// time. `begin` also gets malformed calls. `max_pending` bounds the unanswered calls. If a call may block
/// until a later call on the same stream arrives, the bound must leave room for both.
pub fn answer_later<E: Exchange, S>(
    calls: S,
    stopping: impl Future<Output = ()> + Send + 'static,
    max_pending: usize,
    begin: impl Fn(Result<E::Call, MalformedMessage>, Responder<E>) + Send + 'static,
) -> Answers<E>
where
    S: Stream<Item = Result<E::Calls, Status>> + Send + Unpin + 'static,
{
    serve::<E, S>(calls, stopping, max_pending, move |call, responder| {
        begin(call, responder);
        None
    })
}

fn serve<E: Exchange, S>(
    calls: S,
    stopping: impl Future<Output = ()> + Send + 'static,
    max_pending: usize,
    begin: impl Fn(Result<E::Call, MalformedMessage>, Responder<E>) -> Option<BoxFuture<'static, ()>>
    + Send
    + 'static,
) -> Answers<E>
where
    S: Stream<Item = Result<E::Calls, Status>> + Send + Unpin + 'static,
{
    let answers: AnswerStream<E, _, _> = AnswerStream {
        calls: Some(calls),
        stopping: Box::pin(stopping),
        max_pending,
        begin,
        running: FuturesUnordered::new(),
        queue: Arc::new(AnswerQueue::default()),
        batch_yield: BatchYield::once(),
    };
    answers.boxed()
}

/// Sends the answer to one call. If it is dropped unused, the call fails with `UNAVAILABLE`, and its outcome
/// is unknown.
pub struct Responder<E: Exchange> {
    number: u64,
    /// None once the answer is queued.
    queue: Option<Arc<AnswerQueue<E>>>,
}

/// Answers of one stream that have not been sent.
struct AnswerQueue<E: Exchange> {
    state: Mutex<AnswerQueueState<E>>,
    waker: AtomicWaker,
}

struct AnswerQueueState<E: Exchange> {
    ready: Vec<NumberedMessage<Result<E::Answer, Status>>>,
    /// Calls without an answer.
    unanswered: usize,
    /// The stream has ended; answers are discarded.
    closed: bool,
}

impl<E: Exchange> Responder<E> {
    /// Answers the call. The answer is discarded if the stream has ended.
    pub fn send(mut self, answer: Result<E::Answer, Status>) {
        self.enqueue(answer);
    }

    /// Sends a [notice](Exchange::is_notice) ahead of the answer. The caller must have asked for it, or it
    /// takes the notice for the answer.
    pub fn notify(&self, notice: E::Answer) {
        let Some(queue) = &self.queue else { return };
        let mut state = queue.lock();
        if state.closed {
            return;
        }
        state.ready.push((self.number, Ok(notice)));
        let wakes = state.ready.len() == 1;
        drop(state);
        if wakes {
            queue.waker.wake();
        }
    }

    /// Whether the stream has ended, so that the answer would be discarded.
    pub fn is_closed(&self) -> bool {
        self.queue.as_ref().is_none_or(|queue| queue.lock().closed)
    }

    fn enqueue(&mut self, answer: Result<E::Answer, Status>) {
        let Some(queue) = self.queue.take() else { return };
        let mut state = queue.lock();
        if state.closed {
            return;
        }
        state.unanswered -= 1;
        state.ready.push((self.number, answer));
        // The first answer wakes the stream, which sends all ready answers. The last outstanding answer ends
        // the wait for a larger batch.
        let wakes = state.ready.len() == 1 || state.unanswered == 0;
        drop(state);
        if wakes {
            queue.waker.wake();
        }
    }
}

impl<E: Exchange> Drop for Responder<E> {
    fn drop(&mut self) {
        // `enqueue` checks this too, but building an unused status for each answered call would cost as much
        // as answering it.
        if self.queue.is_some() {
            self.enqueue(Err(Status::unavailable(
                "request dropped before completion; outcome unknown, retry",
            )));
        }
    }
}

impl<E: Exchange> AnswerQueueState<E> {
    /// Accepted calls whose answers have not been sent.
    fn pending(&self) -> usize {
        self.unanswered + self.ready.len()
    }
}

impl<E: Exchange> AnswerQueue<E> {
    fn lock(&self) -> MutexGuard<'_, AnswerQueueState<E>> {
        self.state.lock()
    }
}

impl<E: Exchange> Default for AnswerQueue<E> {
    fn default() -> Self {
        let state = AnswerQueueState {
            ready: Vec::new(),
            unanswered: 0,
            closed: false,
        };
        Self {
            state: Mutex::new(state),
            waker: AtomicWaker::new(),
        }
    }
}

struct AnswerStream<E: Exchange, S, B> {
    /// None when no more calls are accepted.
    calls: Option<S>,
    stopping: BoxFuture<'static, ()>,
    max_pending: usize,
    begin: B,
    /// Futures of running calls, from [`answer`].
    running: FuturesUnordered<BoxFuture<'static, ()>>,
    queue: Arc<AnswerQueue<E>>,
    batch_yield: BatchYield,
}

// Only boxed fields are pinned.
impl<E: Exchange, S, B> Unpin for AnswerStream<E, S, B> {}

impl<E: Exchange, S, B> AnswerStream<E, S, B>
where
    S: Stream<Item = Result<E::Calls, Status>> + Unpin,
    B: Fn(Result<E::Call, MalformedMessage>, Responder<E>) -> Option<BoxFuture<'static, ()>>,
{
    /// Accepts the calls that have arrived, up to the bound. Fails if the next message cannot be read.
    fn accept_calls(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        if self.calls.is_some() && self.stopping.as_mut().poll(context).is_ready() {
            self.calls = None;
        }
        let mut begun = 0;
        while self.queue.lock().pending() < self.max_pending {
            if begun >= PER_MESSAGE {
                // Yields after a full batch, because each call takes microseconds to start and other tasks
                // share this worker thread.
                context.waker().wake_by_ref();
                return Ok(());
            }
            let Some(calls) = &mut self.calls else {
                return Ok(());
            };
            match calls.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(calls))) => {
                    let calls = E::unpack_calls(calls);
                    begun += calls.len();
                    self.begin_all(calls);
                }
                // The client has half-closed. If its connection broke, tonic drops this stream and with it
                // the running calls, as it does with unary calls.
                Poll::Ready(None) => self.calls = None,
                // Ends the stream, because no further message can be read. Otherwise the client would keep
                // sending calls that are never read, and a pending call may wait for one of them.
                Poll::Ready(Some(Err(error))) => {
                    self.calls = None;
                    return Err(Status::unavailable(format!(
                        "stream closed, because a message could not be read ({}); outcome unknown, retry",
                        error.message()
                    )));
                }
                Poll::Pending => return Ok(()),
            }
        }
        Ok(())
    }

    fn begin_all(&mut self, calls: Vec<NumberedMessage<Result<E::Call, MalformedMessage>>>) {
        self.queue.lock().unanswered += calls.len();
        for (number, call) in calls {
            let responder = Responder {
                number,
                queue: Some(Arc::clone(&self.queue)),
            };
            self.running.extend((self.begin)(call, responder));
        }
    }
}

impl<E: Exchange, S, B> Stream for AnswerStream<E, S, B>
where
    S: Stream<Item = Result<E::Calls, Status>> + Unpin,
    B: Fn(Result<E::Call, MalformedMessage>, Responder<E>) -> Option<BoxFuture<'static, ()>>,
{
    type Item = Result<E::Answers, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        // Registers the waker before the queue is read: otherwise an answer that arrives in between would
        // wake no task.
        this.queue.waker.register(context.waker());
        if let Err(unreadable) = this.accept_calls(context) {
            return Poll::Ready(Some(Err(unreadable)));
        }
        while let Poll::Ready(Some(())) = this.running.poll_next_unpin(context) {}
        let mut state = this.queue.lock();
        if state.ready.is_empty() {
            return match this.calls.is_none() && state.unanswered == 0 {
                true => Poll::Ready(None),
                false => Poll::Pending,
            };
        }
        if state.unanswered > 0 {
            // More answers may join the batch.
            drop(state);
            ready!(this.batch_yield.poll_done(context));
            state = this.queue.lock();
        } else {
            // The last answer may have arrived during a yield.
            this.batch_yield.reset();
        }
        let count = batch_size(state.ready.iter().map(|(_, answer)| match answer {
            Ok(answer) => E::answer_bytes(answer),
            Err(error) => error.message().len(),
        }));
        let later = state.ready.split_off(count);
        let answers = std::mem::replace(&mut state.ready, later);
        drop(state);
        Poll::Ready(Some(Ok(E::pack_answers(answers))))
    }
}

impl<E: Exchange, S, B> Drop for AnswerStream<E, S, B> {
    fn drop(&mut self) {
        let mut state = self.queue.lock();
        state.closed = true;
        let ready = std::mem::take(&mut state.ready);
        drop(state);
        drop(ready);
    }
}
