//! HTTP and JSON for initiators, on the node's own port. `proto/unanimo/v1/openapi.yaml` describes it.
//!
//! The gateway gets every request that no gRPC service has a route for. It finds the [`route`], lets the
//! [access check](super::access) judge the caller by the matching gRPC method, reads the [`body`], and calls the
//! [`CoordinatorService`] in this process. So roles, limits, forwarding and metrics are those of gRPC. A reply
//! becomes an [`answer`], and an error a [`problem`].
//!
//! Its callers have no library of ours, so it also does what the Rust client does for its own: it makes ids,
//! runs the [attempts](submit) under a key, and judges the replies of an [`interactive`] transaction's calls.

mod answer;
mod body;
mod call;
mod canonical;
mod interactive;
mod look_up;
mod problem;
mod response;
mod route;
mod submit;

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _};
use http::header::ORIGIN;
use http::request::Parts;
use http::{HeaderMap, Request, StatusCode, Version};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::{Layer as _, Service};
use unanimo_proto::{OPENAPI, forbidden, is_grpc};
use unanimo_transport::with_reflection;

use self::body::BodyParser;
use self::call::{Call, Node};
use self::problem::Problem;
use self::response::{Response, response};
use self::route::Route;
use super::access::AccessService;
use super::{AccessLayer, CoordinatorService};
use crate::config::Config;
use crate::driver::Driver;
use crate::metrics;

/// Serves the paths below `/v1/`, and refuses all unknown ones. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gateway {
    node: Arc<Node>,
    /// Serves reflection, and refuses unknown methods in the manner of gRPC.
    other_grpc: AccessService<Routes>,
}

impl Gateway {
    pub(crate) fn new(
        config: &Config,
        service: CoordinatorService,
        driver: Driver,
        access: AccessLayer,
        stopping: CancellationToken,
    ) -> Self {
        let other_grpc = access.layer(with_reflection(Routes::default()));
        let node = Arc::new(Node {
            cluster: config.cluster.clone(),
            service,
            driver,
            access,
            parser: BodyParser::new(),
            stopping,
        });
        Self { node, other_grpc }
    }
}

impl<Q> Service<Request<Q>> for Gateway
where
    Q: hyper::body::Body<Data = Bytes> + Send + 'static,
    Q::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        if request.version() == Version::HTTP_2 && is_grpc(request.headers()) {
            return self.other_grpc.call(request).boxed();
        }
        let (node, request) = (Arc::clone(&self.node), request.map(Body::new));
        async move { Ok(node.respond(request).await) }.boxed()
    }
}

impl Node {
    async fn respond(&self, mut request: Request<Body>) -> Response {
        let route = Route::find(request.method(), request.uri().path());
        let call = route.as_ref().ok().map(|route| route.permission());
        let admitted = self.access.admit_as(call, &mut request);
        let admitted = admitted.and_then(|()| refuse_pages(request.headers(), call));
        let (head, mut body) = request.into_parts();
        let answered = match admitted.map_err(Problem::from).and(route) {
            Ok(route) => {
                let answered = self.answer(route, &head, &mut body).await;
                answered.inspect_err(|problem| problem.count(route.metric()))
            }
            Err(problem) => Err(problem),
        };
        match answered {
            Ok(response) => response,
            Err(problem) => {
                // A caller without a certificate must not occupy the memory for incoming messages.
                if !problem.is_for_missing_tls() {
                    body::discard(&head.headers, body).await;
                }
                problem.into_response()
            }
        }
    }

    async fn answer(&self, route: Route, head: &Parts, body: &mut Body) -> Result<Response, Problem> {
        if route != Route::LookUpKey && head.uri.query().is_some_and(|query| !query.is_empty()) {
            return Err(Problem::malformed(
                "this path takes no query; a key belongs in the header Idempotency-Key",
            ));
        }
        let call = Call::new(self, head)?;
        match route {
            Route::Submit => submit::submit(call, body).await,
            Route::LookUpKey => look_up::by_key(call, head.uri.query().unwrap_or_default()).await,
            Route::LookUpId => look_up::by_id(call, route.id_in(head.uri.path())?).await,
            Route::Begin => interactive::begin(call, body).await,
            Route::Commit => interactive::commit(call, route.id_in(head.uri.path())?, body).await,
            Route::Abort => interactive::abort(call, route.id_in(head.uri.path())?, body).await,
            Route::Description => Ok(response(StatusCode::OK, "application/yaml", OPENAPI)),
        }
    }
}

/// Refuses a request that a page in a browser has made. A browser reaches loopback, and presents its user's
/// certificate, for any site. It adds `Origin` to every POST, and no script can remove that.
fn refuse_pages(headers: &HeaderMap, call: Option<unanimo_core::access::Call>) -> Result<(), Status> {
    // "none" means that the user has typed the address.
    let is_from_page = headers.get("sec-fetch-site").is_some_and(|site| site != "none");
    if !is_from_page && !headers.contains_key(ORIGIN) {
        return Ok(());
    }
    metrics::count_forbidden(call, None);
    Err(forbidden(
        "a page in a browser may not call a node, and the request has the header Origin or Sec-Fetch-Site; nothing was started",
    ))
}
