//! Receives webhooks over HTTP.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use serde::Deserialize;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tower::{BoxError, Service};
use unanimo_messages::Message;

use crate::options::WebhookOptions;
use crate::refusal::Refusal;
use crate::secrets::SecretFile;
use crate::signature::{Keys, SecretError, SigningKey};
use crate::subscriber::PendingRequest;

/// Maximum difference between a request's timestamp and this server's clock. An older request may be a replay.
const TOLERANCE: Duration = Duration::from_secs(5 * 60);

/// Maximum characters of an id, which becomes a key of the inbox.
const MAX_ID: usize = 255;

/// A tower service for `axum`, `hyper` and others. Clones share the same subscriber.
#[derive(Clone)]
pub struct WebhookService {
    shared: Arc<ServiceState>,
    waiting: mpsc::Sender<PendingRequest>,
}

struct ServiceState {
    options: WebhookOptions,
    keys: Keys,
    secret_file: Option<SecretFile>,
}

/// The payload structure that Standard Webhooks recommends.
#[derive(Deserialize)]
struct Content {
    #[serde(rename = "type")]
    kind: String,
}

impl WebhookService {
    pub(crate) fn new(
        options: WebhookOptions,
        waiting: mpsc::Sender<PendingRequest>,
    ) -> Result<Self, SecretError> {
        let keys = Keys::read(options.secrets.iter().map(String::as_str))?;
        if keys.is_empty() && options.secret_file.is_none() {
            return Err(SecretError::Missing);
        }
        let shared = ServiceState {
            keys,
            secret_file: options.secret_file.clone().map(SecretFile::new),
            options,
        };
        Ok(Self {
            shared: Arc::new(shared),
            waiting,
        })
    }

    /// Verifies a request, queues its message, and waits until the consumer has acknowledged it. An endpoint verification challenge is not
    /// a message: its response is returned instead.
    async fn handle<B>(self, request: Request<B>) -> Result<Option<HeaderValue>, Refusal>
    where
        B: Body,
        B::Error: Into<BoxError>,
    {
        if request.method() != Method::POST {
            return Err(Refusal::Method);
        }
        let options = &self.shared.options;
        let (started, within) = (Instant::now(), options.answer_within);
        let (parts, body) = request.into_parts();
        // Checked before the content is received, which takes memory and time.
        let signed = SignedHeaders::of(&parts.headers)?;
        let content = timeout(within, Limited::new(body, options.max_bytes).collect()).await;
        let payload = match content {
            Ok(Ok(content)) => content.to_bytes(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(Refusal::Size),
            Ok(Err(_)) => return Err(Refusal::Interrupted),
            Err(_) => return Err(Refusal::Slow),
        };
        let key = self.shared.verify(&signed, &payload).await?;
        if let Some(challenge) = parts.headers.get("webhook-challenge") {
            return Ok(key.respond(challenge.as_bytes()));
        }
        let message = self.shared.read(&signed, payload);
        let (answer, answered) = oneshot::channel();
        self.waiting
            .try_send((message, answer))
            .map_err(|error| match error {
                TrySendError::Full(_) => Refusal::Busy,
                TrySendError::Closed(_) => Refusal::Stopped,
            })?;
        match timeout(within.saturating_sub(started.elapsed()), answered).await {
            Ok(Ok(())) => Ok(None),
            Ok(Err(_)) | Err(_) => Err(Refusal::Unfinished),
        }
    }
}

/// The required headers of a request, and its trace context. The signature is not verified yet.
struct SignedHeaders<'a> {
    id: &'a str,
    timestamp: &'a str,
    signatures: &'a str,
    trace_parent: Option<&'a str>,
}

impl<'a> SignedHeaders<'a> {
    /// Reads the headers. Fails if the id, the timestamp or the signature is missing, or if the timestamp is outside the tolerance.
    fn of(headers: &'a HeaderMap) -> Result<Self, Refusal> {
        let header = |name| headers.get(name).and_then(|value| value.to_str().ok());
        // Svix uses the same signature scheme with its own header names.
        let either = |name, alias| header(name).or_else(|| header(alias));
        let (Some(id), Some(timestamp), Some(signatures)) = (
            either("webhook-id", "svix-id").filter(|id| (1..=MAX_ID).contains(&id.len())),
            either("webhook-timestamp", "svix-timestamp"),
            either("webhook-signature", "svix-signature"),
        ) else {
            return Err(Refusal::Headers);
        };
        let time = read_time(timestamp).ok_or(Refusal::Headers)?;
        let now = SystemTime::now();
        let distance = now.duration_since(time).unwrap_or_else(|ahead| ahead.duration());
        if distance > TOLERANCE {
            return Err(Refusal::Time);
        }
        Ok(Self {
            id,
            timestamp,
            signatures,
            trace_parent: header("traceparent"),
        })
    }
}

impl ServiceState {
    /// Checks the signature, and returns the key that matches it.
    async fn verify(&self, signed: &SignedHeaders<'_>, payload: &[u8]) -> Result<SigningKey, Refusal> {
        let verify = |keys: &Keys| keys.verify(signed.signatures, signed.id, signed.timestamp, payload);
        if let Some(key) = verify(&self.keys) {
            return Ok(key);
        }
        let file = self.secret_file.as_ref().ok_or(Refusal::Signature)?;
        let keys = file.keys().await.ok_or(Refusal::Secrets)?;
        verify(&keys).ok_or(Refusal::Signature)
    }

    /// Reads the message of a verified request.
    fn read(&self, signed: &SignedHeaders<'_>, payload: Bytes) -> Message {
        let SignedHeaders { id, trace_parent, .. } = *signed;
        let content = serde_json::from_slice::<Content>(&payload);
        Message {
            id: id.to_owned(),
            source: self.options.source.clone(),
            topic: self.options.source.clone(),
            // Each message has its own key, because senders guarantee no order.
            key: id.to_owned(),
            kind: content.map(|content| content.kind).unwrap_or_default(),
            // A constant, because `webhook-timestamp` differs in each attempt. The inbox looks up its deduplication mark by the day of this
            // time, so all deliveries must agree on that day.
            time: SystemTime::UNIX_EPOCH,
            trace_parent: trace_parent.map(str::to_owned),
            transaction: None,
            payload,
            ..Message::default()
        }
    }
}

fn read_time(seconds: &str) -> Option<SystemTime> {
    let since = Duration::from_secs(seconds.parse().ok()?);
    SystemTime::UNIX_EPOCH.checked_add(since)
}

impl<B> Service<Request<B>> for WebhookService
where
    B: Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<BoxError>,
{
    type Response = Response<Full<Bytes>>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let handled = self.clone().handle(request);
        let answer = async move {
            Ok(match handled.await {
                Ok(challenge_response) => {
                    let mut response = Response::new(Full::default());
                    *response.status_mut() = StatusCode::NO_CONTENT;
                    if let Some(value) = challenge_response {
                        response.headers_mut().insert("webhook-challenge-response", value);
                    }
                    response
                }
                Err(refusal) => refusal.into(),
            })
        };
        answer.boxed()
    }
}
