//! HTTP/1 without keep-alive and with a timeout, shared by the port for metrics and probes and by `unanimo
//! page`.

use std::convert::Infallible;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::time::timeout;
use unanimo_transport::Connection;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves one HTTP request. Collectors, probes and pages call every few seconds, which does not justify a
/// persistent connection.
pub async fn serve_request<F>(connection: Connection, respond: impl Fn(Request<Incoming>) -> F)
where
    F: Future<Output = Response<Full<Bytes>>>,
{
    let service = service_fn(|request: Request<Incoming>| {
        let response = respond(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let served = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(connection), service);
    match timeout(REQUEST_TIMEOUT, served).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::debug!(%error, "HTTP request failed"),
        Err(_) => tracing::debug!(timeout = ?REQUEST_TIMEOUT, "HTTP request timed out"),
    }
}
