//! Enlistment of a service's own calls in interactive transactions.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{self, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use http::{HeaderMap, HeaderValue};
use tokio::time::Instant;
use tonic::Status;
use tonic::server::NamedService;
use tower::{Layer, Service};
use unanimo_core::CallNumber;
use unanimo_proto::{
    BRANCH_KEY, BadContext, BranchReport, BranchState, CONTEXT_KEY, CallWork, Context, ErrorReason,
    JOIN_LIMIT_KEY, refusal, refuse_call, whole_milliseconds,
};
use unanimo_trace::{Span, TraceContext};

use crate::{Bytes, JoinError, Participant, ParticipantId, TransactionId};

/// Tower layer that lets the methods of a gRPC or HTTP service take part in interactive transactions.
///
/// It reads the transaction's context from the metadata of a call, and puts an [`Enlistment`] into the
/// request. The reply's metadata reports the state of the branch, even if the reply is an error. A call
/// without a context passes unchanged. If the context is malformed, expired or from another cluster, the
/// layer counts the call and refuses it before the method runs, with a gRPC or HTTP error.
///
/// The layer takes the context out of the request. So a service to which the method forwards its headers is
/// called outside the transaction, and cannot join it without the client's knowledge.
///
/// If a proxy repeats a call, the method runs again, but only one of the runs can join: the others get
/// [`JoinError::Repeated`].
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
        let (context, number) = match self.participant.take_context(request.headers_mut()) {
            Ok(Some(taken)) => taken,
            Ok(None) => {
                // If an outer layer has taken a context, it reports for this participant, too.
                if let Some(enlistment) = request.extensions_mut().get_mut::<Enlistment>() {
                    enlistment.participant = self.participant.clone();
                }
                return self.inner.call(request).boxed();
            }
            Err(error) => return ready(Ok(refuse_call(request.headers(), error.into()))).boxed(),
        };
        let span = begin_span(request.headers(), context.transaction);
        let enlistment = Enlistment::new(self.participant.clone(), context, number);
        request.extensions_mut().insert(enlistment.clone());
        let answered = span.enter(|| self.inner.call(request));
        let reporting = async move {
            let mut response = answered.await?;
            let (reports, join_time) = enlistment.close();
            add_reports(response.headers_mut(), enlistment.report_untouched(), reports);
            if let Some(join_time) = join_time {
                response
                    .headers_mut()
                    .insert(JOIN_LIMIT_KEY, whole_milliseconds(join_time).into());
            }
            Ok::<_, S::Error>(response)
        };
        span.scope(reporting).boxed()
    }
}

/// Writes the branch reports into a reply: those of the call's `work`, or `untouched` if there is none.
///
/// The method may return the reply of another service. Its reports of work in this transaction stay, because
/// the client would otherwise commit without that participant.
fn add_reports(headers: &mut HeaderMap, untouched: BranchReport, work: Vec<BranchReport>) {
    let is_work = |report: &BranchReport| {
        (&report.cluster, report.transaction) == (&untouched.cluster, untouched.transaction)
            && report.state != BranchState::Untouched
    };
    let forwarded = BranchReport::all_in(headers).flatten();
    let mut reports: Vec<_> = forwarded.chain(work).filter(is_work).collect();
    if reports.is_empty() {
        reports.push(untouched);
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

/// The enlistment of a call in an interactive transaction, through which a method passes its operations.
/// [`JoinLayer`] puts it into the extensions of the request. Clones belong to the same call.
#[derive(Clone)]
pub struct Enlistment {
    participant: Participant,
    call: Arc<EnlistedCall>,
}

struct EnlistedCall {
    context: Context,
    number: Option<CallNumber>,
    arrived: Instant,
    progress: Mutex<CallProgress>,
}

impl EnlistedCall {
    fn work(&self, operations: u32) -> Option<CallWork> {
        self.number.clone().map(|call| CallWork { call, operations })
    }
}

#[derive(Default)]
struct CallProgress {
    /// More than one only behind the layers of several participants.
    branches: BTreeMap<ParticipantId, BranchProgress>,
    /// True once the reply is complete and cannot report any further operation.
    closed: bool,
}

/// What a call has done at one participant.
struct BranchProgress {
    participant: Participant,
    state: BranchState,
    /// How many operations have joined.
    operations: u32,
    /// Whether an operation is running. A dropped operation counts, because its result is unknown.
    is_joining: bool,
}

impl CallProgress {
    fn at(&mut self, participant: &Participant) -> &mut BranchProgress {
        let branch = self.branches.entry(participant.name().clone());
        branch.or_insert_with(|| BranchProgress {
            participant: participant.clone(),
            state: BranchState::Untouched,
            operations: 0,
            is_joining: false,
        })
    }
}

impl Enlistment {
    fn new(participant: Participant, context: Context, number: Option<CallNumber>) -> Self {
        let call = Arc::new(EnlistedCall {
            context,
            number,
            arrived: Instant::now(),
            progress: Mutex::default(),
        });
        Self { participant, call }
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

    /// Passes an operation to the resource manager, and holds its effects for the transaction. Await it
    /// before the gRPC method returns, because the reply's metadata reports the operation's result.
    ///
    /// # Errors
    ///
    /// [`JoinError`], which shows whether the transaction is unchanged. It converts into a status for the
    /// caller.
    pub async fn join(&self, operation: Bytes) -> Result<(), JoinError> {
        let participant = &self.participant;
        let (context, earlier) = match self.begin_operation() {
            Ok(begun) => begun,
            Err(error) => {
                let refused = Err(error);
                participant.count_join(&refused);
                return refused;
            }
        };
        let joined = participant.join_call(&context, earlier, operation).await;
        let mut progress = self.lock();
        let branch = progress.at(participant);
        branch.is_joining = false;
        branch.operations += u32::from(joined.is_ok());
        let state = match &joined {
            Ok(()) => BranchState::Joined,
            Err(error) if error.changed_nothing() => BranchState::Untouched,
            Err(_) => BranchState::Refused,
        };
        branch.state = branch.state.max(state);
        joined
    }

    /// Notes that an operation is running. Returns its context, and what the call has joined before it.
    fn begin_operation(&self) -> Result<(Context, Option<CallWork>), JoinError> {
        let mut context = self.call.context.clone();
        context.remaining = context.remaining.saturating_sub(self.call.arrived.elapsed());
        if context.remaining.is_zero() {
            let transaction = context.transaction;
            return Err(JoinError::BadContext(BadContext::Expired { transaction }));
        }
        let mut progress = self.lock();
        if progress.closed {
            return Err(JoinError::TooLate);
        }
        let branch = progress.at(&self.participant);
        // The branch would take a second operation with the same index for a copy of the call.
        if std::mem::replace(&mut branch.is_joining, true) {
            return Err(JoinError::Busy);
        }
        Ok((context, self.call.work(branch.operations)))
    }

    /// Refuses further operations. Returns the reports of the branches, and how long their work is held if
    /// that is shorter than the transaction's remaining time.
    fn close(&self) -> (Vec<BranchReport>, Option<Duration>) {
        let mut progress = self.lock();
        progress.closed = true;
        let report = |branch: &BranchProgress| {
            let state = match branch.is_joining {
                false => branch.state,
                true => BranchState::Refused,
            };
            branch
                .participant
                .report(self.transaction(), state, self.call.work(branch.operations))
        };
        let branches = progress.branches.values();
        let joined = branches
            .clone()
            .filter(|branch| branch.state == BranchState::Joined);
        let join_time = joined.map(|branch| branch.participant.max_join_time()).min();
        (
            branches.map(report).collect(),
            join_time.filter(|time| *time < self.call.context.remaining),
        )
    }

    fn report_untouched(&self) -> BranchReport {
        self.participant
            .report(self.transaction(), BranchState::Untouched, self.call.work(0))
    }

    fn lock(&self) -> MutexGuard<'_, CallProgress> {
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
            work: None,
        }
    }

    #[test]
    fn a_reply_reports_all_work_in_its_transaction() {
        use BranchState::{Joined, Refused, Untouched};
        let own = |state| report("own", 1, state);
        let other = |state| report("other", 1, state);
        for (inner, state, expected) in [
            (other(Joined), Untouched, vec![other(Joined)]),
            (other(Joined), Joined, vec![other(Joined), own(Joined)]),
            (other(Untouched), Joined, vec![own(Joined)]),
            (other(Untouched), Untouched, vec![own(Untouched)]),
            (own(Refused), Joined, vec![own(Refused), own(Joined)]),
            (report("other", 2, Joined), Joined, vec![own(Joined)]),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(BRANCH_KEY, inner.to_wire().parse().unwrap());
            add_reports(&mut headers, own(Untouched), vec![own(state)]);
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
