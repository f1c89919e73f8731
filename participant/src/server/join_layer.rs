//! The layer that reads a transaction's context from a call, and writes the reports into its reply.

use std::task::{self, Poll};

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use http::{HeaderMap, HeaderValue, StatusCode};
use tonic::server::NamedService;
use tower::{Layer, Service};
use unanimo_proto::{
    BRANCH_KEY, BadContext, BranchReport, Context, JOIN_LIMIT_KEY, is_grpc, whole_milliseconds,
};
use unanimo_trace::{Span, TraceContext};

use super::enlistment::CallResult;
use super::problem::refuse_call;
use crate::{ClusterId, Enlistment, JoinError, Participant, Reason, TransactionId};

/// Tower layer that lets the handlers of a gRPC or HTTP service take part in interactive transactions.
///
/// It reads the transaction's context from the headers of a call, and puts an [`Enlistment`] into the
/// request. The reply's headers report what the call has joined, here and at the services that the handler
/// has called, even if the reply is an error. A call without a context passes unchanged. If the context is
/// malformed, expired or from another cluster, or if the call closes a cycle, the layer refuses it before the
/// handler runs, with a gRPC status or with `application/problem+json`.
///
/// The layer takes the context out of the request. So a service to which the handler forwards its headers is
/// called outside the transaction. [`Enlistment::channel`] makes calls within it.
///
/// If a proxy repeats a call, the handler runs again, but only one of the runs can join: the others get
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
pub struct JoinLayer(Role);

#[derive(Clone)]
enum Role {
    Participant(Participant),
    Intermediary(ClusterId),
}

impl JoinLayer {
    /// A layer for branches of this participant.
    pub fn new(participant: &Participant) -> Self {
        Self(Role::Participant(participant.clone()))
    }

    /// A layer for a service that has no data of its own, and only calls others within the transactions of
    /// this cluster. It needs no connection to the coordinators.
    pub fn without_participant(cluster: ClusterId) -> Self {
        Self(Role::Intermediary(cluster))
    }

    /// Takes the transaction out of the headers of a call, and counts an invalid context. None if the call
    /// belongs to no transaction.
    fn take_transaction(&self, headers: &mut HeaderMap) -> Result<Option<Enlistment>, BadContext> {
        let mut take = |cluster: &ClusterId| {
            let Some((context, number)) = Context::take_from(headers, cluster)? else {
                return Ok(None);
            };
            Ok(Some(Enlistment::new(
                context,
                number,
                Context::take_path(headers)?,
            )))
        };
        match &self.0 {
            Role::Participant(participant) => {
                take(participant.cluster_id()).inspect_err(|error| participant.count_bad_context(error))
            }
            Role::Intermediary(cluster) => take(cluster),
        }
    }

    fn enter(&self, enlistment: &mut Enlistment) -> Result<(), JoinError> {
        match &self.0 {
            Role::Participant(participant) => enlistment.enter(participant),
            Role::Intermediary(_) => Ok(()),
        }
    }
}

impl<S> Layer<S> for JoinLayer {
    type Service = JoinService<S>;

    fn layer(&self, inner: S) -> JoinService<S> {
        let layer = self.clone();
        JoinService { inner, layer }
    }
}

/// A service behind a [`JoinLayer`].
#[derive(Clone)]
pub struct JoinService<S> {
    inner: S,
    layer: JoinLayer,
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
        let is_grpc = is_grpc(request.headers());
        let mut enlistment = match self.layer.take_transaction(request.headers_mut()) {
            Ok(Some(enlistment)) => enlistment,
            Ok(None) => {
                // If an outer layer has taken a context, it reports for this participant, too.
                let outer = request.extensions_mut().get_mut::<Enlistment>();
                return match outer.map_or(Ok(()), |enlistment| self.layer.enter(enlistment)) {
                    Ok(()) => self.inner.call(request).boxed(),
                    Err(error) => ready(Ok(refuse_call(is_grpc, error))).boxed(),
                };
            }
            Err(error) => return ready(Ok(refuse_call(is_grpc, JoinError::BadContext(error)))).boxed(),
        };
        if let Err(error) = self.layer.enter(&mut enlistment) {
            return ready(Ok(with_reports(&enlistment, refuse_call(is_grpc, error)))).boxed();
        }
        let span = begin_span(request.headers(), enlistment.transaction());
        request.extensions_mut().insert(enlistment.clone());
        let answered = span.enter(|| self.inner.call(request));
        let reporting = async move { Ok::<_, S::Error>(with_reports(&enlistment, answered.await?)) };
        span.scope(reporting).boxed()
    }
}

/// Ends the call, and writes what it has left behind into its reply.
fn with_reports<R: Default + 'static>(
    enlistment: &Enlistment,
    mut reply: http::Response<R>,
) -> http::Response<R> {
    let CallResult {
        mut own,
        mut nested,
        join_time,
    } = enlistment.close();
    // The handler may return the reply of a service to which it has passed the context by other means. The
    // initiator would commit without that participant.
    let forwarded = BranchReport::all_in(reply.headers()).flatten();
    own.extend(forwarded.filter(|report| nested.lacks(report)));
    nested.note_forwarded(reply.headers());
    // Most clients follow a redirect, and show their caller only the reports in the last reply.
    if is_followed(reply.status()) && nested.has_effect(&own) {
        let reason = Reason::failed("a handler that has joined work must not reply with a redirect");
        nested.note_doom(enlistment.doom(reason.clone()));
        reply = refuse_call(false, JoinError::Refused { reason });
    }
    let headers = reply.headers_mut();
    match HeaderValue::try_from(nested.to_reply(enlistment.number(), &own)) {
        Ok(value) => _ = headers.insert(BRANCH_KEY, value),
        Err(error) => unreachable!("reports are printable ASCII: {error}"),
    }
    match join_time {
        Some(time) => headers.insert(JOIN_LIMIT_KEY, whole_milliseconds(time).into()),
        None => headers.remove(JOIN_LIMIT_KEY),
    };
    reply
}

fn is_followed(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301..=303 | 307 | 308)
}

/// The span of a call. Its parent is the span that the service has begun for the call, or else the caller's.
fn begin_span(headers: &HeaderMap, transaction: TransactionId) -> Span {
    let caller = Span::current().context();
    let caller = caller.or_else(|| TraceContext::from_headers(headers));
    Span::answering(caller, "join", &[("transaction", &transaction)])
}
