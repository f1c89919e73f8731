//! Serves the page beside the gRPC services of a node.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::header::LOCATION;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Bytes;
use tower::Service;
use unanimo_transport::Connector;

use super::{AuditSource, Page, TEXT, response};
use crate::driver::Driver;

/// The page as a service of a node. The server's access layer authenticates the caller.
#[derive(Clone)]
pub(crate) struct NodePage {
    page: Arc<Page>,
}

impl NodePage {
    /// The paths of the document, with and without the trailing slash, and of its data.
    pub(crate) const PATHS: [&str; 4] = [Self::PATH, Self::WITHOUT_SLASH, "/page/data", "/page/find"];
    const PATH: &str = "/page/";
    const WITHOUT_SLASH: &str = "/page";

    /// The page of the cluster that the node at this address belongs to.
    pub(crate) fn new(connector: Arc<dyn Connector>, address: &str, driver: Driver) -> Self {
        let page = Page::new(connector, vec![address.to_owned()], AuditSource::Table(driver));
        Self { page }
    }
}

impl<Q> Service<Request<Q>> for NodePage {
    type Response = Response<Full<Bytes>>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Q>) -> Self::Future {
        let page = Arc::clone(&self.page);
        let path = request.uri().path();
        if path == Self::WITHOUT_SLASH {
            return Box::pin(async { Ok(redirect()) });
        }
        let part = path.strip_prefix(Self::PATH).unwrap_or(path).to_owned();
        let query = request.uri().query().map(str::to_owned);
        Box::pin(async move { Ok(page.respond(&part, query.as_deref()).await) })
    }
}

/// Redirects to the path with the trailing slash, because the document loads its data from a relative URL.
fn redirect() -> Response<Full<Bytes>> {
    let mut response = response(StatusCode::PERMANENT_REDIRECT, TEXT, "");
    let path = HeaderValue::from_static(NodePage::PATH);
    response.headers_mut().insert(LOCATION, path);
    response
}
