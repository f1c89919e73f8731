//! Enlistment of a service's own gRPC calls in interactive transactions.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{self, Poll};

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use http::{HeaderMap, HeaderValue};
use tokio::time::Instant;
use tonic::Status;
use tonic::server::NamedService;
use tower::{Layer, Service};
use unanimo_proto::{
    BRANCH_KEY, BadContext, BranchReport, BranchState, CONTEXT_KEY, Context, ErrorReason, HOLD_KEY, refusal,
    whole_milliseconds,
};
use unanimo_trace::{Span, TraceContext};

use crate::{Bytes, JoinError, Participant, TransactionId};

/// Tower layer that lets the methods of a gRPC service take part in interactive transactions.
///
/// It reads the transaction's context from the metadata of a call, and puts an [`Enlistment`] into the request. The reply's metadata
/// reports the state of the branch, even if the reply is an error. A call without a context passes unchanged. If the context is malformed,
/// expired or from another cluster, the layer counts the call and refuses it before the method runs.
///
/// A method must not pass its request's metadata to another service: the client would not learn that the other service has joined, and
/// would commit without it.
///
/// ```
/// use unanimo_participant::{Bytes, Enlistment, JoinLayer, Participant};
/// use tonic::{Request, Response, Status};
///
/// struct Seats;
///
/// impl Seats {
///     // As a method of a generated service trait.
///     async fn take(&self, request: Request<String>) -> Result<Response<()>, Status> {
///         let enlistment = Enlistment::of(&request)?.clone();
///         let operation = Bytes::from(request.into_inner());
///         enlistment.join(operation).await?;
///         Ok(Response::new(()))
///     }
/// }
///
/// fn serve(participant: &Participant) {
///     let layer = JoinLayer::new(participant);
///     // For all services: Server::builder().layer(layer).add_service(participant.service())…
///     // For one of them: .add_service(layer.layer(SeatsServer::new(Seats)))…
/// #   let _ = layer;
/// }
/// ```
#[derive(Clone)]
pub struct JoinLayer {
    participant: Participant,
}

impl JoinLayer {
    /// A layer for branches of this participant.
    pub fn new(participant: &Participant) -> Self {
        Self {
            participant: participant.clone(),
        }
    }
}

impl<S> Layer<S> for JoinLayer {
    type Service = JoinService<S>;

    fn layer(&self, inner: S) -> JoinService<S> {
        JoinService {
            inner,
            participant: self.participant.clone(),
        }
    }
}

/// A service behind a [`JoinLayer`].
#[derive(Clone)]
pub struct JoinService<S> {
    inner: S,
    participant: Participant,
}

impl<S: NamedService> NamedService for JoinService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S, B, R> Service<http::Request<B>> for JoinService<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
    R: Default + Send + 'static,
{
    type Response = http::Response<R>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let Some(text) = context_of(request.headers()) else {
            return self.inner.call(request).boxed();
        };
        let context = match self.participant.read_context(text) {
            Ok(context) => context,
            Err(error) => return ready(Ok(Status::from(error).into_http())).boxed(),
        };
        let span = begin_span(request.headers(), context.transaction);
        let enlistment = Enlistment::new(self.participant.clone(), context);
        request.extensions_mut().insert(enlistment.clone());
        let answered = span.enter(|| self.inner.call(request));
        let reporting = async move {
            let mut response = answered.await?;
            add_report(response.headers_mut(), enlistment.close());
            if let Some(hold) = enlistment.hold_ms() {
                response.headers_mut().insert(HOLD_KEY, hold.into());
            }
            Ok::<_, S::Error>(response)
        };
        span.scope(reporting).boxed()
    }
}

/// Adds a branch report to a reply. The reply may already carry a report from an inner layer, or from a service to which the method has
/// forwarded the call.
///
/// Keeps each readable report of work in this transaction, because the client would otherwise commit without that participant. If two
/// reports remain, the client aborts.
fn add_report(headers: &mut HeaderMap, mut own: BranchReport) {
    let parse = |value: &HeaderValue| BranchReport::from_wire(value.to_str().ok()?).ok();
    let mut reports = Vec::new();
    for inner in headers.get_all(BRANCH_KEY).iter().filter_map(parse) {
        if (&inner.cluster, inner.transaction) != (&own.cluster, own.transaction) {
            // The method has run a transaction of its own.
            continue;
        }
        if (&inner.participant, inner.generation) == (&own.participant, own.generation) {
            own.state = own.state.max(inner.state);
        } else if inner.state != BranchState::Untouched {
            reports.push(inner);
        }
    }
    if reports.is_empty() || own.state != BranchState::Untouched {
        reports.push(own);
    }
    headers.remove(BRANCH_KEY);
    for report in reports {
        match HeaderValue::from_str(&report.to_wire()) {
            Ok(value) => _ = headers.append(BRANCH_KEY, value),
            Err(error) => unreachable!("names, numbers and hexadecimal digits are ASCII: {error}"),
        }
    }
}

/// The span of a call. Its parent is the span that the service has begun for the call, or else the caller's.
fn begin_span(headers: &HeaderMap, transaction: TransactionId) -> Span {
    let caller = Span::current().context();
    let caller = caller.or_else(|| TraceContext::from_headers(headers));
    Span::answering(caller, "join", &[("transaction", &transaction)])
}

/// The context in a call's metadata, if it has one.
fn context_of(headers: &HeaderMap) -> Option<Result<&str, BadContext>> {
    let unreadable = BadContext::Unreadable { key: CONTEXT_KEY };
    let mut values = headers.get_all(CONTEXT_KEY).iter();
    let first = values.next()?;
    if values.next().is_some() {
        return Some(Err(unreadable));
    }
    Some(first.to_str().map_err(|_| unreadable))
}

/// The enlistment of a call in an interactive transaction, through which a method passes its operations. [`JoinLayer`] puts it
/// into the extensions of the request. Clones belong to the same call.
#[derive(Clone)]
pub struct Enlistment {
    call: Arc<EnlistedCall>,
}

struct EnlistedCall {
    participant: Participant,
    context: Context,
    arrived: Instant,
    progress: Mutex<JoinProgress>,
}

struct JoinProgress {
    state: BranchState,
    /// Number of running operations. A dropped operation stays counted, because its result is unknown.
    in_flight: usize,
    /// True once the reply is complete and cannot report any further operation.
    closed: bool,
}

impl Enlistment {
    fn new(participant: Participant, context: Context) -> Self {
        let progress = JoinProgress {
            state: BranchState::Untouched,
            in_flight: 0,
            closed: false,
        };
        Self {
            call: Arc::new(EnlistedCall {
                participant,
                context,
                arrived: Instant::now(),
                progress: Mutex::new(progress),
            }),
        }
    }

    /// The enlistment of this call, if it belongs to a transaction.
    pub fn find<T>(request: &tonic::Request<T>) -> Option<&Self> {
        request.extensions().get()
    }

    /// The enlistment of this call.
    ///
    /// # Errors
    ///
    /// A status for the caller, if the call belongs to no transaction.
    pub fn of<T>(request: &tonic::Request<T>) -> Result<&Self, Status> {
        Self::find(request).ok_or_else(|| {
            let message = format!(
                "the call belongs to no transaction: its metadata has no {CONTEXT_KEY}; nothing was done"
            );
            refusal(ErrorReason::BadContext, message)
        })
    }

    /// The transaction that the incoming call belongs to.
    pub fn transaction(&self) -> TransactionId {
        self.call.context.transaction
    }

    /// The transaction context that the caller sent.
    pub fn context(&self) -> &Context {
        &self.call.context
    }

    /// Passes an operation to the resource manager, and holds its effects for the transaction. Await it before the gRPC method returns,
    /// because the reply's metadata reports the operation's result.
    ///
    /// # Errors
    ///
    /// [`JoinError`], which shows whether the transaction is unchanged. It converts into a status for the caller.
    pub async fn join(&self, operation: Bytes) -> Result<(), JoinError> {
        let EnlistedCall {
            participant,
            context,
            arrived,
            ..
        } = &*self.call;
        let remaining = context.remaining.saturating_sub(arrived.elapsed());
        if remaining.is_zero() {
            let transaction = context.transaction;
            let expired = Err(JoinError::BadContext(BadContext::Expired { transaction }));
            participant.count_join(&expired);
            return expired;
        }
        {
            let mut progress = self.lock();
            if progress.closed {
                let late = Err(JoinError::TooLate);
                participant.count_join(&late);
                return late;
            }
            progress.in_flight += 1;
        }
        let context = Context {
            remaining,
            ..context.clone()
        };
        let joined = participant.join(&context, operation).await;
        let mut progress = self.lock();
        progress.in_flight -= 1;
        let state = match &joined {
            Ok(()) => BranchState::Joined,
            Err(error) if error.changed_nothing() => BranchState::Untouched,
            Err(_) => BranchState::Refused,
        };
        progress.state = progress.state.max(state);
        joined
    }

    /// How long the participant holds the work of this call, if that is shorter than the transaction's
    /// remaining time.
    fn hold_ms(&self) -> Option<u32> {
        let longest = self.call.participant.max_hold_time();
        let is_capped = self.call.context.remaining > longest && self.lock().state == BranchState::Joined;
        is_capped.then(|| whole_milliseconds(longest))
    }

    /// Refuses further operations, and reports the state of the branch.
    fn close(&self) -> BranchReport {
        let mut progress = self.lock();
        progress.closed = true;
        let state = if progress.in_flight == 0 {
            progress.state
        } else {
            BranchState::Refused
        };
        self.call.participant.report(self.transaction(), state)
    }

    fn lock(&self) -> MutexGuard<'_, JoinProgress> {
        self.call.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Generation, Timestamp};

    use super::*;

    fn report(participant: &str, transaction: u128, state: BranchState) -> BranchReport {
        BranchReport {
            cluster: "test".parse().unwrap(),
            transaction: TransactionId::new(Timestamp::from_unix_ms(1), transaction),
            participant: participant.parse().unwrap(),
            generation: Generation(1),
            state,
        }
    }

    #[test]
    fn a_reply_reports_each_participant_with_work_once() {
        use BranchState::{Joined, Refused, Untouched};
        let own = |state| report("own", 1, state);
        let other = |state| report("other", 1, state);
        for (inner, state, expected) in [
            (other(Joined), Untouched, vec![other(Joined)]),
            (other(Joined), Joined, vec![other(Joined), own(Joined)]),
            (other(Untouched), Joined, vec![own(Joined)]),
            (other(Untouched), Untouched, vec![own(Untouched)]),
            (own(Joined), Joined, vec![own(Joined)]),
            (own(Refused), Joined, vec![own(Refused)]),
            (report("other", 2, Joined), Joined, vec![own(Joined)]),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(BRANCH_KEY, inner.to_wire().parse().unwrap());
            add_report(&mut headers, own(state));
            let reports: Vec<_> = headers
                .get_all(BRANCH_KEY)
                .iter()
                .map(|value| value.to_str().unwrap())
                .collect();
            assert_eq!(
                reports,
                expected.iter().map(BranchReport::to_wire).collect::<Vec<_>>()
            );
        }
    }
}
