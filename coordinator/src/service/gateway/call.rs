//! What the handlers share: the caller, its key and its deadline, and the way to the service.

use std::ops::RangeInclusive;
use std::time::Duration;

use http::HeaderMap;
use http::request::Parts;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor as _;
use tonic::{Extensions, Request, Status};
use unanimo_core::{ClusterId, IdempotencyKey, TransactionId, key_in_header};
use unanimo_proto::{identity, v1, whole_milliseconds};
use unanimo_trace::TraceContext;
use unanimo_transport::{Deadline, Peer};

use super::Problem;
use super::body::BodyParser;
use crate::driver::Driver;
use crate::service::status::no_leader;
use crate::service::{AccessLayer, CoordinatorService, GrpcResult, IdentityCheck};

/// Covers a voting phase of the default length, and is shorter than the timeouts of most proxies.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(15);
const TIMEOUTS_MS: RangeInclusive<u32> = 1..=600_000;

/// The parts of the node that the handlers use.
pub(super) struct Node {
    pub(super) cluster: ClusterId,
    pub(super) service: CoordinatorService,
    pub(super) driver: Driver,
    pub(super) access: AccessLayer,
    pub(super) parser: BodyParser,
    pub(super) stopping: CancellationToken,
}

/// An admitted request.
pub(super) struct Call<'a> {
    pub(super) node: &'a Node,
    head: &'a Parts,
    timeout: Duration,
    began: Instant,
}

impl<'a> Call<'a> {
    /// Refuses a caller that has pinned another cluster.
    pub(super) fn new(node: &'a Node, head: &'a Parts) -> Result<Self, Problem> {
        // The server would end the request in the manner of gRPC, with an empty 200.
        if head.headers.contains_key("grpc-timeout") {
            return Err(Problem::malformed(
                "the header grpc-timeout is for gRPC; give timeout_ms in the body",
            ));
        }
        if let Some(pinned) = head.headers.get(identity::CLUSTER) {
            let mut request = Request::new(());
            request
                .metadata_mut()
                .as_mut()
                .insert(identity::CLUSTER, pinned.clone());
            IdentityCheck::new(node.driver.clone()).call(request)?;
        }
        Ok(Self {
            node,
            head,
            timeout: DEFAULT_TIMEOUT,
            began: Instant::now(),
        })
    }

    /// Reads the body, and returns what `parse` makes of it. All work that grows with the body belongs there.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        body: &mut Body,
        parse: impl FnOnce(&str) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        self.node.parser.read(&self.head.headers, body, parse).await
    }

    /// Starts the time for the answer, once the body has arrived.
    pub(super) fn start(&mut self, timeout_ms: Option<u32>) -> Result<(), Problem> {
        self.timeout = timeout_ms.map_or(Ok(DEFAULT_TIMEOUT), parse_timeout)?;
        self.began = Instant::now();
        Ok(())
    }

    pub(super) fn remaining(&self) -> Duration {
        self.timeout.saturating_sub(self.began.elapsed())
    }

    pub(super) fn cluster(&self) -> String {
        self.node.cluster.as_str().into()
    }

    /// The key in the header `Idempotency-Key`.
    pub(super) fn key(&self) -> Result<Option<IdempotencyKey>, Problem> {
        let mut values = self.head.headers.get_all("idempotency-key").iter();
        let Some(value) = values.next() else {
            return Ok(None);
        };
        let text = value.to_str().ok().filter(|_| values.next().is_none());
        let key = text.and_then(key_in_header).ok_or_else(|| {
            Problem::malformed(
                "give the header Idempotency-Key once, in printable ASCII, bare or in double quotes",
            )
        })?;
        self.check_key(&key).map(Some)
    }

    /// Parses a key, and refuses it if the cluster's level is too low.
    pub(super) fn check_key(&self, key: &str) -> Result<IdempotencyKey, Problem> {
        let key = IdempotencyKey::new(key).map_err(Problem::malformed)?;
        self.require_attempts()?;
        Ok(key)
    }

    /// Refuses below the level at which keys have attempts.
    pub(super) fn require_attempts(&self) -> Result<(), Problem> {
        self.node.driver.settings().ok_or_else(no_leader)?;
        Ok(self.node.driver.require_attempts().map_err(Status::from)?)
    }

    /// The field that makes a message the attempt after this one, or the first.
    pub(super) fn attempt(&self, after: Option<TransactionId>) -> v1::Attempt {
        v1::Attempt {
            after: after.map_or(String::new(), Into::into),
            remaining_ms: whole_milliseconds(self.remaining()),
            ..Default::default()
        }
    }

    /// A request of this caller. Of its headers it has only the trace, so that none poses as a node's metadata.
    pub(super) fn request<M>(&self, message: M) -> Request<M> {
        let (mut headers, mut extensions) = (HeaderMap::new(), Extensions::new());
        if let Some(trace) = TraceContext::from_headers(&self.head.headers) {
            trace.write_to(&mut headers);
        }
        if let Some(peer) = Peer::of(&self.head.extensions) {
            extensions.insert(peer.clone());
        }
        extensions.insert(Deadline::at(self.began + self.timeout));
        Request::from_parts(MetadataMap::from_headers(headers), extensions, message)
    }

    /// Waits for a reply of the service until the deadline.
    pub(super) async fn reply<A>(&self, called: impl Future<Output = GrpcResult<A>>) -> Result<A, Problem> {
        let replied = timeout_at(self.began + self.timeout, called).await;
        Ok(replied
            .unwrap_or_else(|_| Err(Deadline::exceeded()))?
            .into_inner())
    }
}

pub(super) fn parse_timeout(milliseconds: u32) -> Result<Duration, Problem> {
    if TIMEOUTS_MS.contains(&milliseconds) {
        return Ok(Duration::from_millis(milliseconds.into()));
    }
    let (least, most) = TIMEOUTS_MS.into_inner();
    Err(Problem::malformed(format!(
        "timeout_ms: {milliseconds} is not allowed; use {least} to {most}"
    )))
}

/// Parses the id in a field of the body.
pub(super) fn parse_id(field: &str, id: Option<&str>) -> Result<Option<TransactionId>, Problem> {
    let id = id.map(str::parse).transpose();
    id.map_err(|error| Problem::malformed(format!("{field}: {error}")))
}

/// Refuses a field that has no meaning without a key.
pub(super) fn needs_key(field: &str) -> Problem {
    Problem::malformed(format!("{field} needs the header Idempotency-Key"))
}
