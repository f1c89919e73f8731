//! The client side of a stream, with a fallback to unary calls for servers without streams.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

use super::batching::BatchYield;
use super::pending::{Listener, NoticeHandler, PendingCall, PendingCalls, ReplyTo, timed_out};
use super::{Exchange, MESSAGE_BYTES};
use crate::not_sent;

/// How long the client uses unary calls with a server that has no streams. It then tries a stream again, in
/// case the server was upgraded.
const UNARY_PERIOD: Duration = Duration::from_secs(60);

type OpenResult<E> = Result<BoxStream<'static, Result<<E as Exchange>::Answers, Status>>, Status>;
type StreamOpener<E> = Box<dyn Fn(CallStream<E>) -> BoxFuture<'static, OpenResult<E>> + Send + Sync>;

/// Makes calls to one server over one stream, which is opened for the first call and again after it broke.
///
/// A call that is dropped before it was sent is never sent. So there are never more pending calls than
/// waiting callers, however slow the server is (R14).
pub struct StreamClient<E: Exchange> {
    open: StreamOpener<E>,
    /// Timeout of each call, if any.
    timeout: Option<Duration>,
    state: Mutex<ClientState<E>>,
}

struct ClientState<E: Exchange> {
    stream: Option<Arc<StreamHandle<E>>>,
    /// Set if the server does not support streams: all calls are unary until this time.
    unary_until: Option<Instant>,
}

/// The callers' side of one stream. The stream ends when the last handle is dropped and all calls are
/// answered.
struct StreamHandle<E: Exchange>(Arc<PendingCalls<E>>);

impl<E: Exchange> Drop for StreamHandle<E> {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Drop guard: removes the pending call if the caller's future is dropped.
struct ForgetOnDrop<E: Exchange>(PendingCall<E>);

impl<E: Exchange> Drop for ForgetOnDrop<E> {
    fn drop(&mut self) {
        self.0.forget();
    }
}

/// How a call was started. Kept small, because many calls are pending at a time.
enum StartedCall<E: Exchange> {
    /// Queued on the stream.
    Streamed {
        guard: ForgetOnDrop<E>,
        answer: oneshot::Receiver<Result<E::Answer, Status>>,
    },
    /// The stream cannot take the call.
    Unary(Box<E::Call>),
    /// The stream has just broken.
    Failed(Status),
}

/// Drop guard of the task that receives answers: fails the pending calls however the task ends, including at
/// runtime shutdown. The next call opens another stream.
struct FailOnDrop<E: Exchange>(Arc<PendingCalls<E>>);

impl<E: Exchange> Drop for FailOnDrop<E> {
    fn drop(&mut self) {
        self.0.fail(Status::unavailable(
            "stream dropped before the answer; outcome unknown, retry",
        ));
    }
}

impl<E: Exchange> StreamClient<E> {
    /// `open` opens a stream: it takes the calls, and resolves to the answers.
    pub fn new(
        open: impl Fn(CallStream<E>) -> BoxFuture<'static, OpenResult<E>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            open: Box::new(open),
            timeout: None,
            state: Mutex::new(ClientState {
                stream: None,
                unary_until: None,
            }),
        }
    }

    /// Sets a timeout for each call, accurate to 10%. A call without an answer by then fails with
    /// `DEADLINE_EXCEEDED`, and its outcome is unknown.
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Makes the call that `request` returns, or passes it to `unary` if the stream cannot take it. Dropping
    /// the future does not cancel a call that was sent.
    ///
    /// # Errors
    ///
    /// The errors of the unary call. After `UNAVAILABLE` without an
    /// [`ErrorReason`](unanimo_proto::ErrorReason) the outcome is unknown, unless the call was
    /// [`never_processed`](crate::never_processed).
    pub async fn call<F: Future<Output = Result<E::Answer, Status>>>(
        &self,
        request: impl Fn() -> E::Call,
        unary: impl FnOnce(E::Call) -> F,
    ) -> Result<E::Answer, Status> {
        self.call_with_notice(request, None, unary).await
    }

    /// As [`call`](Self::call). `on_notice` receives a notice that precedes the answer.
    ///
    /// # Errors
    ///
    /// The errors of [`call`](Self::call).
    pub async fn call_with_notice<F: Future<Output = Result<E::Answer, Status>>>(
        &self,
        request: impl Fn() -> E::Call,
        on_notice: Option<NoticeHandler<E::Answer>>,
        unary: impl FnOnce(E::Call) -> F,
    ) -> Result<E::Answer, Status> {
        let answered = match self.start(request(), on_notice) {
            StartedCall::Streamed {
                answer,
                guard: _guard,
            } => answer.await.unwrap_or_else(|_| Err(stream_closed())),
            // Boxed, because a unary call takes several KiB, which the future of every streamed call would
            // reserve, too.
            StartedCall::Unary(call) => return Box::pin(self.within_timeout(unary(*call))).await,
            StartedCall::Failed(error) => Err(error),
        };
        match answered {
            Err(error) if error.code() == Code::Unimplemented => {
                self.lock().unary_until = Some(Instant::now() + UNARY_PERIOD);
                Box::pin(self.within_timeout(unary(request()))).await
            }
            answered => answered,
        }
    }

    /// As [`call`](Self::call), with a deadline. If the call has not been sent by then, for example because
    /// there is no connection, the error is [`never_sent`](crate::never_sent).
    ///
    /// # Errors
    ///
    /// The errors of [`call`](Self::call), and `DEADLINE_EXCEEDED`.
    pub async fn call_until<F: Future<Output = Result<E::Answer, Status>>>(
        &self,
        deadline: Instant,
        request: impl Fn() -> E::Call,
        unary: impl FnOnce(E::Call) -> F,
    ) -> Result<E::Answer, Status> {
        let call_unary = async |call| {
            // Boxed, as in `call`.
            let called = Box::pin(timeout_at(deadline, self.within_timeout(unary(call)))).await;
            called.unwrap_or_else(|_| Err(deadline_passed()))
        };
        let answered = match self.start(request(), None) {
            StartedCall::Streamed { guard, answer } => match timeout_at(deadline, answer).await {
                Ok(answered) => answered.unwrap_or_else(|_| Err(stream_closed())),
                Err(_) if guard.0.forget() => return Err(not_sent("no connection before the deadline")),
                Err(_) => return Err(deadline_passed()),
            },
            StartedCall::Unary(call) => return call_unary(*call).await,
            StartedCall::Failed(error) => Err(error),
        };
        match answered {
            Err(error) if error.code() == Code::Unimplemented => {
                self.lock().unary_until = Some(Instant::now() + UNARY_PERIOD);
                call_unary(request()).await
            }
            answered => answered,
        }
    }

    /// Makes a call over the stream. Its answer goes to `listener`, with this number, possibly before this
    /// function returns.
    ///
    /// # Errors
    ///
    /// Returns the call if the stream cannot take it. In that case, or if the answer is `UNIMPLEMENTED`, fall
    /// back to [`call`](Self::call).
    pub fn call_for(
        &self,
        listener: Arc<dyn Listener<E::Answer>>,
        number: usize,
        call: E::Call,
        on_notice: Option<NoticeHandler<E::Answer>>,
    ) -> Result<PendingCall<E>, E::Call> {
        let Some(stream) = self.stream_for(&call) else {
            return Err(call);
        };
        let added = stream.0.add(call, on_notice, ReplyTo::Listener(listener, number));
        added.map_err(|(call, _)| call)
    }

    /// Makes the next call open a new stream, with fresh metadata. Pending calls complete on the current
    /// stream.
    pub fn retire_stream(&self) {
        self.lock().stream = None;
    }

    /// Applies the client's timeout to a unary call.
    async fn within_timeout<A>(&self, called: impl Future<Output = Result<A, Status>>) -> Result<A, Status> {
        let Some(limit) = self.timeout else {
            return called.await;
        };
        let answered = timeout(limit, called).await;
        answered.unwrap_or_else(|_| Err(timed_out(limit)))
    }

    fn start(&self, call: E::Call, on_notice: Option<NoticeHandler<E::Answer>>) -> StartedCall<E> {
        let Some(stream) = self.stream_for(&call) else {
            return StartedCall::Unary(Box::new(call));
        };
        let (reply, answer) = oneshot::channel();
        match stream.0.add(call, on_notice, ReplyTo::Caller(reply)) {
            Ok(call) => StartedCall::Streamed {
                guard: ForgetOnDrop(call),
                answer,
            },
            Err((_, error)) => StartedCall::Failed(error),
        }
    }

    /// The stream, if it can take this call.
    fn stream_for(&self, call: &E::Call) -> Option<Arc<StreamHandle<E>>> {
        // A call that is too large for a message would break the stream for all others.
        self.stream().filter(|_| E::bytes(call) <= MESSAGE_BYTES)
    }

    /// The current or a new stream; none if the server has no streams.
    fn stream(&self) -> Option<Arc<StreamHandle<E>>> {
        let mut state = self.lock();
        if state.unary_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        if let Some(stream) = state.stream.as_ref().filter(|stream| !stream.0.is_broken()) {
            return Some(Arc::clone(stream));
        }
        let calls = Arc::new(PendingCalls::new());
        let opening = (self.open)(CallStream {
            calls: Arc::clone(&calls),
            has_unsent: false,
            batch_yield: BatchYield::new(),
        });
        let guard = FailOnDrop(Arc::clone(&calls));
        let timeout = self.timeout;
        tokio::spawn(async move {
            tokio::select! {
                () = receive_answers(opening, &guard.0) => {}
                () = guard.0.check_timeouts(timeout) => {}
            }
        });
        let stream = Arc::new(StreamHandle(calls));
        state.stream = Some(Arc::clone(&stream));
        Some(stream)
    }

    fn lock(&self) -> MutexGuard<'_, ClientState<E>> {
        self.state.lock()
    }
}

fn stream_closed() -> Status {
    Status::unavailable("stream closed before the answer; outcome unknown, retry")
}

fn deadline_passed() -> Status {
    Status::deadline_exceeded("call timed out at the caller's deadline")
}

/// Passes each answer to its caller, and fails the remaining calls when the stream ends.
async fn receive_answers<E: Exchange>(opening: BoxFuture<'static, OpenResult<E>>, calls: &PendingCalls<E>) {
    let mut answers = match opening.await {
        Ok(answers) => answers,
        Err(error) => return calls.fail(error),
    };
    loop {
        match answers.next().await {
            Some(Ok(answers)) => calls.answer(E::unpack_answers(answers)),
            Some(Err(error)) => return calls.fail(error),
            None => {
                let closed = "stream closed by the server; outcome unknown, retry";
                return calls.fail(Status::unavailable(closed));
            }
        }
    }
}

/// The outgoing messages of one stream. Whenever the connection can take a message, the unsent calls are
/// batched into it.
pub struct CallStream<E: Exchange> {
    calls: Arc<PendingCalls<E>>,
    has_unsent: bool,
    batch_yield: BatchYield,
}

impl<E: Exchange> Stream for CallStream<E> {
    type Item = E::Calls;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<E::Calls>> {
        loop {
            if !self.has_unsent && !ready!(self.calls.poll_unsent(context)) {
                return Poll::Ready(None);
            }
            self.has_unsent = true;
            ready!(self.batch_yield.poll_done(context));
            self.has_unsent = false;
            // Empty if the callers have cancelled all queued calls meanwhile.
            let batch = self.calls.take_batch();
            if !batch.is_empty() {
                return Poll::Ready(Some(E::pack_calls(batch)));
            }
        }
    }
}
