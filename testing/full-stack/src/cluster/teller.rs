//! The method through which applications call a bank in interactive transactions.

use std::convert::Infallible;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Uri};
use tonic::server::NamedService;
use tonic::service::Routes;
use tower::{Layer as _, Service, ServiceExt as _};
use unanimo_participant::{Bytes, Enlistment, JoinError, JoinLayer, Participant};
use unanimo_transport::Connector as _;

use crate::environment::network::{SimulatedConnector, address};
use crate::notes::Notes;

/// The header with the operations of a call, one in each value. A call has no body, so that a proxy can copy
/// it.
pub(crate) const OPERATION: &str = "operation";
/// The header with the rest of a chain of nested calls: a host and its operation in each value, as `p2=0:5`.
pub(crate) const ONWARD: &str = "onward";

/// One in this many calls is shed. The application then makes the call again, while a copy of the first one
/// may still arrive.
const SHED_EVERY: u64 = 10;

/// The routes that a participant serves besides its own.
pub(crate) fn routes(participant: &Participant, notes: Notes) -> Routes {
    let calls = Arc::default();
    Routes::new(JoinLayer::new(participant).layer(Teller { notes, calls }))
}

/// A call of the method.
pub(crate) fn request(headers: HeaderMap) -> Request<Body> {
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/Teller/Change");
    *request.headers_mut() = headers;
    request
}

#[derive(Clone)]
struct Teller {
    notes: Notes,
    calls: Arc<AtomicU64>,
}

impl NamedService for Teller {
    const NAME: &'static str = "Teller";
}

impl Teller {
    /// Joins the operations of a call in order, up to the first that fails. Then calls the next bank.
    async fn change(self, request: Request<Body>) -> StatusCode {
        if self
            .calls
            .fetch_add(1, Ordering::Relaxed)
            .is_multiple_of(SHED_EVERY)
        {
            return StatusCode::SERVICE_UNAVAILABLE;
        }
        let (request, _) = request.into_parts();
        let Some(enlistment) = request.extensions.get::<Enlistment>() else {
            return StatusCode::BAD_REQUEST;
        };
        for operation in request.headers.get_all(OPERATION) {
            let operation = Bytes::copy_from_slice(operation.as_bytes());
            if let Err(error) = enlistment.join(operation).await {
                if matches!(error, JoinError::Repeated) {
                    self.notes.count("repeated_call_refused");
                }
                return StatusCode::CONFLICT;
            }
        }
        let called = self.call_next(enlistment, &request.headers).await;
        called.unwrap_or(StatusCode::BAD_GATEWAY)
    }

    /// Calls the next bank of a chain, if there is one, and returns its status.
    async fn call_next(
        &self,
        enlistment: &Enlistment,
        headers: &HeaderMap,
    ) -> Result<StatusCode, Box<dyn Error + Send + Sync>> {
        let mut onward = headers.get_all(ONWARD).iter();
        let Some(next) = onward.next() else {
            return Ok(StatusCode::OK);
        };
        let (host, operation) = next.to_str()?.split_once('=').ok_or("no operation")?;
        let mut headers = HeaderMap::new();
        headers.insert(OPERATION, HeaderValue::from_str(operation)?);
        for visit in onward {
            headers.append(ONWARD, visit.clone());
        }
        let bank = enlistment.channel(SimulatedConnector.channel(&address(host))?);
        let status = bank.oneshot(request(headers)).await?.status();
        if status.is_success() {
            self.notes.count("nested_call_joined");
        }
        Ok(status)
    }
}

impl Service<Request<Body>> for Teller {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let reply = |status| {
            let mut reply = Response::new(Body::empty());
            *reply.status_mut() = status;
            Ok(reply)
        };
        self.clone().change(request).map(reply).boxed()
    }
}
