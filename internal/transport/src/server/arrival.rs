//! Limits for requests that arrive slowly or never complete.
//!
//! A call starts once its message is complete. Until then only this module bounds the request's time and
//! memory. Without these limits, a client that keeps answering pings could leave half a message on each of
//! thousands of streams. Messages between nodes are exempt.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body::{Frame, SizeHint};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};
use unanimo_core::access::RoleKind;

use super::peer::Peer;
use super::unfinished_message::UnfinishedMessage;
use unanimo_proto::{ErrorReason, with_retry_after};

/// Time within which a unary request must arrive. On a stream it applies to each message, from the message's
/// first byte.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Limit of the bytes in all unfinished messages of a server.
const MAX_UNFINISHED_BYTES: usize = 256 * 1024 * 1024;
/// Separate limit for services that need no permission, so that their callers cannot exhaust the main limit.
/// Their messages are small.
const MAX_UNFINISHED_PUBLIC_BYTES: usize = 1024 * 1024;
/// Divisor for the quota of each caller other than a node. All connections of one caller together may use a
/// quarter of the limit, so that one caller cannot starve the others.
const CALLERS_PER_LIMIT: usize = 4;
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Path prefixes of the services whose requests are limited. Other paths may belong to the application that
/// embeds a participant.
const OWN: &str = "/unanimo.v1.";
/// Path prefix of a node's HTTP and JSON interface.
const JSON: &str = "/v1/";
const PUBLIC: [&str; 2] = ["/grpc.health.v1.", "/grpc.reflection."];
/// Path suffixes of the methods with a stream of requests.
const STREAMS: [&str; 2] = ["/Exchange", "/ServerReflectionInfo"];

/// Refuses requests that do not arrive in time, and unfinished messages beyond a limit.
#[derive(Clone, Debug)]
pub struct ArrivalLayer {
    own: Arc<Budget>,
    public: Arc<Budget>,
    serves_json: bool,
}

impl Default for ArrivalLayer {
    fn default() -> Self {
        Self {
            own: Budget::new(MAX_UNFINISHED_BYTES),
            public: Budget::new(MAX_UNFINISHED_PUBLIC_BYTES),
            serves_json: false,
        }
    }
}

impl ArrivalLayer {
    /// Also limits the requests of a node's HTTP and JSON interface. At a participant their paths belong to the
    /// application.
    pub(crate) fn with_json(self) -> Self {
        Self {
            serves_json: true,
            ..self
        }
    }

    fn is_json(&self, path: &str) -> bool {
        self.serves_json && path.starts_with(JSON)
    }

    /// The budget for requests to this path. None if they are not limited.
    fn budget(&self, path: &str) -> Option<&Arc<Budget>> {
        if path.starts_with(OWN) || self.is_json(path) {
            Some(&self.own)
        } else {
            let is_public = PUBLIC.iter().any(|service| path.starts_with(service));
            is_public.then_some(&self.public)
        }
    }
}

impl<S> Layer<S> for ArrivalLayer {
    type Service = ArrivalService<S>;

    fn layer(&self, inner: S) -> ArrivalService<S> {
        let limits = self.clone();
        ArrivalService { inner, limits }
    }
}

/// See [`ArrivalLayer`].
#[derive(Clone, Debug)]
pub struct ArrivalService<S> {
    inner: S,
    limits: ArrivalLayer,
}

impl<S: Service<Request<Body>>> Service<Request<Body>> for ArrivalService<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> S::Future {
        let path = request.uri().path();
        let Some(budget) = self.limits.budget(path).cloned() else {
            return self.inner.call(request);
        };
        let is_json = self.limits.is_json(path);
        let is_stream = !is_json && STREAMS.iter().any(|method| path.ends_with(method));
        let peer = Peer::of(request.extensions()).cloned();
        let request = request.map(|body| {
            let mut body = ArrivingBody::new(body, is_stream, budget, peer);
            if is_json {
                body.message = UnfinishedMessage::unframed();
            }
            Body::new(body)
        });
        self.inner.call(request)
    }
}

/// The bytes in unfinished messages of a server.
#[derive(Debug)]
struct Budget {
    limit: usize,
    used: Mutex<UsedBytes>,
}

#[derive(Debug, Default)]
struct UsedBytes {
    all: usize,
    /// By the role of the caller.
    by_caller: HashMap<String, usize>,
}

impl Budget {
    fn new(limit: usize) -> Arc<Self> {
        let used = Mutex::default();
        Arc::new(Self { limit, used })
    }

    /// Changes the bytes charged for a message from `before` to `after`. Returns whether the total is within
    /// the limit, and the caller within its quota.
    fn replace(&self, caller: Option<&str>, before: usize, after: usize) -> bool {
        let mut used = self.used();
        used.all = used.all + after - before;
        let fits = used.all <= self.limit;
        let Some(caller) = caller else {
            return fits;
        };
        let own = match used.by_caller.get_mut(caller) {
            Some(own) => {
                *own = *own + after - before;
                *own
            }
            None => *used.by_caller.entry(caller.to_owned()).or_insert(after - before),
        };
        if own == 0 {
            used.by_caller.remove(caller);
        }
        fits && own <= self.limit / CALLERS_PER_LIMIT
    }

    fn used(&self) -> MutexGuard<'_, UsedBytes> {
        self.used.lock()
    }
}

/// The role whose quota the peer's messages count against. None for nodes, which forward the messages of all
/// clients, and for callers without TLS, which cannot be distinguished.
fn limited_caller(peer: &Peer) -> Option<String> {
    let role = peer.principal()?.role();
    (role.kind() != RoleKind::Node).then(|| role.to_string())
}

/// The body of a request that is arriving.
struct ArrivingBody {
    body: Body,
    is_stream: bool,
    message: UnfinishedMessage,
    /// Set while the body waits for more of a message.
    deadline: Option<Pin<Box<Sleep>>>,
    budget: Arc<Budget>,
    /// How much of the budget this body uses.
    counted: usize,
    /// The sender. Converted to `caller` when the body first uses the budget.
    peer: Option<Peer>,
    /// The [limited caller](limited_caller) whose quota this body uses.
    caller: Option<String>,
}

impl ArrivingBody {
    fn new(body: Body, is_stream: bool, budget: Arc<Budget>, peer: Option<Peer>) -> Self {
        Self {
            body,
            is_stream,
            message: UnfinishedMessage::default(),
            deadline: None,
            budget,
            counted: 0,
            peer,
            caller: None,
        }
    }

    fn count_received(&mut self, data: &[u8]) -> Result<(), Status> {
        let has_ended = self.message.receive(data);
        if has_ended && self.is_stream {
            self.deadline = None;
        }
        let before = std::mem::replace(&mut self.counted, self.message.received());
        // Most messages arrive in one piece, and are never counted.
        if self.counted == before {
            return Ok(());
        }
        if let Some(peer) = self.peer.take() {
            self.caller = limited_caller(&peer);
        }
        let fits = self.budget.replace(self.caller.as_deref(), before, self.counted);
        if fits || self.counted < before {
            return Ok(());
        }
        let full = "memory limit for incoming messages reached; nothing was started; retry";
        Err(with_retry_after(ErrorReason::Overloaded, full, RETRY_AFTER))
    }

    /// Ready once the rest of the message is overdue.
    fn poll_overdue(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_stream && self.message.is_absent() {
            return Poll::Pending;
        }
        let deadline = self
            .deadline
            .get_or_insert_with(|| Box::pin(sleep(ARRIVAL_TIMEOUT)));
        deadline.as_mut().poll(context)
    }
}

impl Drop for ArrivingBody {
    fn drop(&mut self) {
        if self.counted > 0 {
            self.budget.replace(self.caller.as_deref(), self.counted, 0);
        }
    }
}

impl http_body::Body for ArrivingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            return this.poll_overdue(context).map(|()| Some(Err(timeout_status())));
        };
        if let Some(Ok(frame)) = &frame
            && let Some(data) = frame.data_ref()
            && let Err(refused) = this.count_received(data)
        {
            return Poll::Ready(Some(Err(refused)));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

fn timeout_status() -> Status {
    Status::deadline_exceeded(format!(
        "the request was not complete within {ARRIVAL_TIMEOUT:?}, and nothing was started; retry with the complete request"
    ))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use http_body::Body as HttpBody;
    use std::collections::VecDeque;
    use std::convert::Infallible;
    use std::future::{poll_fn, ready};

    use prost::Message as _;
    use prost_types::FileDescriptorSet;
    use tokio::time::{Instant, timeout};
    use tonic::Code;
    use tonic::transport::server::TcpConnectInfo;

    use super::*;

    /// Two gRPC messages, with payloads of three bytes and one byte.
    const MESSAGES: &[u8] = b"\0\0\0\0\x03abc\0\0\0\0\x01d";
    const FIRST: usize = 8;

    /// Sends each part after a delay, and then stalls.
    struct SlowBody {
        parts: VecDeque<&'static [u8]>,
        pause: Duration,
        next: Pin<Box<Sleep>>,
    }

    impl HttpBody for SlowBody {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            self: Pin<&mut Self>,
            context: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            let this = self.get_mut();
            if this.parts.is_empty() || this.next.as_mut().poll(context).is_pending() {
                return Poll::Pending;
            }
            this.next = Box::pin(sleep(this.pause));
            let part = this.parts.pop_front().unwrap();
            Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(part)))))
        }
    }

    fn slow(parts: &[&'static [u8]], pause: Duration) -> Body {
        Body::new(SlowBody {
            parts: parts.iter().copied().collect(),
            pause,
            next: Box::pin(sleep(pause)),
        })
    }

    fn arriving(
        parts: &[&'static [u8]],
        pause: Duration,
        is_stream: bool,
        all: &Arc<Budget>,
    ) -> ArrivingBody {
        ArrivingBody::new(slow(parts, pause), is_stream, Arc::clone(all), None)
    }

    /// Reads until there is an error, for an hour at most.
    async fn error(body: &mut (impl HttpBody<Data = Bytes, Error = Status> + Unpin)) -> Option<Status> {
        let read = async {
            loop {
                let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await;
                if let Err(error) = frame.unwrap() {
                    return error;
                }
            }
        };
        timeout(Duration::from_secs(3600), read).await.ok()
    }

    #[tokio::test(start_paused = true)]
    async fn an_incomplete_request_times_out() {
        let second = Duration::from_secs(1);
        let (first, rest) = MESSAGES.split_at(FIRST);
        for (parts, pause, is_stream, is_late) in [
            (&[][..], second, false, true),
            (&[&first[..4]][..], second, false, true),
            // A unary request is complete only after the end of its body.
            (&[first][..], second, false, true),
            (&[][..], second, true, false),
            (&[first][..], second, true, false),
            (&[first, &rest[..1]][..], second, true, true),
            // The timeout starts again for each message.
            (
                &[&first[..6], &MESSAGES[6..10], &rest[2..]][..],
                second * 20,
                true,
                false,
            ),
            (&[&first[..6], &first[6..]][..], second * 31, true, true),
        ] {
            let start = Instant::now();
            let mut body = arriving(parts, pause, is_stream, &Budget::new(MAX_UNFINISHED_BYTES));
            let error = error(&mut body).await;
            assert_eq!(error.is_some(), is_late, "{parts:?}: {error:?}");
            if let Some(error) = error {
                assert_eq!(error.code(), Code::DeadlineExceeded);
                assert!(start.elapsed() < second * 70, "{:?}", start.elapsed());
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unfinished_messages_have_a_common_limit() {
        let all = Budget::new(3);
        let half = || arriving(&[&MESSAGES[..7]], Duration::ZERO, true, &all);
        let (mut first, mut second) = (half(), half());
        assert_eq!(error(&mut first).await.unwrap().code(), Code::DeadlineExceeded);
        let refused = error(&mut second).await.unwrap();
        assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
        drop((first, second));
        assert_eq!(error(&mut half()).await.unwrap().code(), Code::DeadlineExceeded);
        let mut whole = arriving(&[MESSAGES], Duration::ZERO, true, &all);
        assert!(error(&mut whole).await.is_none());
        assert_eq!(all.used().all, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn one_client_cannot_exhaust_the_budget() {
        let all = Budget::new(12);
        let mut unfinished = Vec::new();
        for (caller, code) in [
            ("client/a", Code::DeadlineExceeded),
            ("client/a", Code::ResourceExhausted),
            ("client/b", Code::DeadlineExceeded),
            ("node/1", Code::DeadlineExceeded),
            ("node/1", Code::DeadlineExceeded),
        ] {
            let tcp = TcpConnectInfo {
                local_addr: None,
                remote_addr: None,
            };
            let principal = format!("spiffe://test/{caller}").parse().unwrap();
            let peer = Peer::certified(tcp, Arc::new(principal), "01".into());
            let half = slow(&[&MESSAGES[..7]], Duration::ZERO);
            let mut body = ArrivingBody::new(half, true, Arc::clone(&all), Some(peer));
            assert_eq!(error(&mut body).await.unwrap().code(), code, "{caller}");
            unfinished.push(body);
        }
        drop(unfinished);
        assert!(all.used().by_caller.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn public_services_have_a_separate_budget() {
        let layer = ArrivalLayer {
            own: Budget::new(3),
            public: Budget::new(3),
            serves_json: false,
        };
        let read = |request: Request<Body>| ready(Ok::<_, Infallible>(request.into_body()));
        let mut service = layer.layer(tower::service_fn(read));
        let reflection = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
        let mut unfinished = Vec::new();
        for (path, sent, code) in [
            ("/grpc.health.v1.Health/Check", 7, Some(Code::DeadlineExceeded)),
            (reflection, 7, Some(Code::ResourceExhausted)),
            (reflection, FIRST, None),
            (
                "/unanimo.v1.Participant/Exchange",
                7,
                Some(Code::DeadlineExceeded),
            ),
        ] {
            let message = slow(&[&MESSAGES[..sent]], Duration::ZERO);
            let request = Request::post(path).body(message).unwrap();
            let mut body = service.call(request).await.unwrap();
            let refused = error(&mut body).await.map(|error| error.code());
            assert_eq!(refused, code, "{path}");
            unfinished.push(body);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn json_counts_whole_and_only_at_a_node() {
        let layer = ArrivalLayer {
            own: Budget::new(FIRST),
            ..ArrivalLayer::default()
        };
        let read = |request: Request<Body>| ready(Ok::<_, Infallible>(request.into_body()));
        for (layer, sent, code) in [
            (layer.clone(), MESSAGES, None),
            (
                layer.clone().with_json(),
                &MESSAGES[..FIRST],
                Some(Code::DeadlineExceeded),
            ),
            (layer.with_json(), MESSAGES, Some(Code::ResourceExhausted)),
        ] {
            let request = Request::post("/v1/transactions").body(slow(&[sent], Duration::ZERO));
            let mut service = layer.layer(tower::service_fn(read));
            let mut body = service.call(request.unwrap()).await.unwrap();
            assert_eq!(error(&mut body).await.map(|error| error.code()), code);
        }
    }

    #[test]
    fn every_client_streaming_method_is_listed() {
        let files = FileDescriptorSet::decode(unanimo_proto::FILE_DESCRIPTOR_SET)
            .unwrap()
            .file;
        for file in files.iter().filter(|file| file.package() == "unanimo.v1") {
            for method in file.service.iter().flat_map(|service| &service.method) {
                let path = format!("/{}", method.name());
                assert_eq!(
                    method.client_streaming(),
                    STREAMS.contains(&path.as_str()),
                    "{path}"
                );
            }
        }
    }
}
