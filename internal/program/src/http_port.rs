//! The HTTP port of a process: metrics for Prometheus, and liveness and readiness probes.

use std::future::{pending, ready};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Request, Response, StatusCode};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::task::AbortOnDropHandle;
use unanimo_transport::{Acceptor, Connection};

use crate::process_metrics::{describe_process, update_process};
use crate::serve_request;

/// The histogram of each participant's vote latency, which has its own buckets.
pub const VOTE_TIME: &str = "unanimo_coordinator_participant_vote_seconds";

/// Bucket bounds in seconds, from one quorum write on a fast disk to the longest voting phase.
const BUCKETS: [f64; 15] = [
    0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0, 60.0,
];
/// How often histograms are compacted.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Limit of open connections. Separate from that of the gRPC port, so that an overloaded node can still be
/// observed.
const MAX_CONNECTIONS: usize = 64;
/// Bucket bounds for each participant's vote latency. They are few, because there may be thousands of
/// participants.
const VOTE_BUCKETS: [f64; 4] = [0.01, 0.1, 1.0, 10.0];

/// The metrics cannot be served.
#[derive(Debug, Error)]
#[error("cannot serve metrics on {address} (configuration key metrics_address): {source}")]
pub struct ExportError {
    /// The value of the configuration key `metrics_address`.
    pub address: SocketAddr,
    /// Why the endpoint did not start.
    pub source: Box<dyn std::error::Error + Send + Sync>,
}

/// Whether the process can serve calls, and why not.
type ReadinessCheck = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Installs the metrics recorder (possible only once per process), and serves the metrics until the handle is
/// dropped. This function is for a process that runs no node, so the readiness probe always succeeds.
///
/// # Errors
///
/// [`ExportError`], for example if the port is in use.
pub async fn export_metrics(address: SocketAddr) -> Result<AbortOnDropHandle<()>, ExportError> {
    export_with_readiness(address, Arc::new(|| Ok(()))).await
}

/// Like [`export_metrics`], with the readiness of a node.
pub async fn export_with_readiness(
    address: SocketAddr,
    readiness: ReadinessCheck,
) -> Result<AbortOnDropHandle<()>, ExportError> {
    let to_error = |source| ExportError { address, source };
    let listener = TcpListener::bind(address)
        .await
        .map_err(|error| to_error(error.into()))?;
    let metrics = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &BUCKETS)
        .and_then(|builder| {
            builder.set_buckets_for_metric(Matcher::Full(VOTE_TIME.to_owned()), &VOTE_BUCKETS)
        })
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| to_error(error.into()))?;
    describe_process();
    let acceptor = Acceptor::with_limit(listener, MAX_CONNECTIONS);
    Ok(AbortOnDropHandle::new(tokio::spawn(serve(
        acceptor, metrics, readiness,
    ))))
}

/// Completes with the reason if the exporter's task panics. The process then has to exit, because histograms
/// grow without bound unless they are compacted.
pub async fn watch_exporter(exporter: Option<&mut AbortOnDropHandle<()>>) -> String {
    if let Some(exporter) = exporter
        && let Err(error) = exporter.await
        && error.is_panic()
    {
        return format!("the metrics exporter failed: {error}");
    }
    pending().await
}

async fn serve(mut acceptor: Acceptor, metrics: PrometheusHandle, readiness: ReadinessCheck) {
    let mut upkeep = interval(UPKEEP_INTERVAL);
    upkeep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        // Cancel safe: a connection that is not accepted yet stays in the queue.
        tokio::select! {
            connection = acceptor.accept() => {
                tokio::spawn(answer(connection, metrics.clone(), readiness.clone()));
            }
            _ = upkeep.tick() => metrics.run_upkeep(),
        }
    }
}

async fn answer(connection: Connection, metrics: PrometheusHandle, readiness: ReadinessCheck) {
    let respond = |request: Request<Incoming>| ready(respond(request.uri().path(), &metrics, &readiness));
    serve_request(connection, respond).await;
}

fn respond(path: &str, metrics: &PrometheusHandle, readiness: &ReadinessCheck) -> Response<Full<Bytes>> {
    let (status, body) = match path {
        "/" | "/metrics" => {
            update_process();
            (StatusCode::OK, metrics.render())
        }
        "/livez" | "/health" => (StatusCode::OK, "OK".to_owned()),
        "/readyz" => match readiness() {
            Ok(()) => (StatusCode::OK, "OK".to_owned()),
            Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        },
        _ => (
            StatusCode::NOT_FOUND,
            "no such path; use /metrics, /livez or /readyz\n".to_owned(),
        ),
    };
    let mut response = Response::new(Full::from(body));
    *response.status_mut() = status;
    let text = HeaderValue::from_static("text/plain");
    response.headers_mut().insert(CONTENT_TYPE, text);
    response
}
