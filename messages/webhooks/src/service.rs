//! Receives webhooks over HTTP.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::SystemTime;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http_body::Body;
use http_body_util::{BodyExt as _, Full, LengthLimitError, Limited};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tower::{BoxError, Service};
use unanimo_messages::Message;

use crate::options::WebhookOptions;
use crate::refusal::Refusal;
use crate::scheme::{SignedHeaders, header};
use crate::secrets::SecretFile;
use crate::signature::{Keys, SecretError, SigningKey};
use crate::subscriber::PendingRequest;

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

impl WebhookService {
    pub(crate) fn new(
        options: WebhookOptions,
        waiting: mpsc::Sender<PendingRequest>,
    ) -> Result<Self, SecretError> {
        let keys = Keys::read(options.scheme, options.secrets.iter().map(String::as_str))?;
        if keys.is_empty() && options.secret_file.is_none() {
            return Err(SecretError::Missing);
        }
        let shared = ServiceState {
            keys,
            secret_file: options
                .secret_file
                .clone()
                .map(|path| SecretFile::new(path, options.scheme)),
            options,
        };
        Ok(Self {
            shared: Arc::new(shared),
            waiting,
        })
    }

    /// Verifies a request, queues its message, and waits until the consumer has acknowledged it. An endpoint
    /// verification challenge is not a message: its response is returned instead.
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
        let challenge = options.scheme.challenge(&parts.headers);
        // The response proves only that this endpoint has the secret, so the specification lets anyone ask
        // for it.
        if let Some(challenge) = challenge
            && options.scheme.signatures(&parts.headers).is_none()
        {
            return Ok(self.shared.first_key().await?.respond(challenge));
        }
        // Checked before the content is received, which takes memory and time.
        let signed = SignedHeaders::of(options.scheme, &parts.headers, SystemTime::now())?;
        let content = timeout(within, Limited::new(body, options.max_bytes).collect()).await;
        let payload = match content {
            Ok(Ok(content)) => content.to_bytes(),
            Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(Refusal::Size),
            Ok(Err(_)) => return Err(Refusal::Interrupted),
            Err(_) => return Err(Refusal::Slow),
        };
        let key = self.shared.verify(&signed, &payload).await?;
        if let Some(challenge) = challenge {
            return Ok(key.respond(challenge));
        }
        let message = self.shared.read(&signed, &parts.headers, payload)?;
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

impl ServiceState {
    /// Checks the signature, and returns the key that matches it.
    async fn verify(&self, signed: &SignedHeaders<'_>, payload: &[u8]) -> Result<SigningKey, Refusal> {
        let verify = |keys: &Keys| signed.verify(keys, payload);
        if let Some(key) = verify(&self.keys) {
            return Ok(key);
        }
        let file = self.secret_file.as_ref().ok_or(Refusal::Signature)?;
        let keys = file.keys().await.ok_or(Refusal::Secrets)?;
        verify(&keys).ok_or(Refusal::Signature)
    }

    /// The first key of the options, or else of the file.
    async fn first_key(&self) -> Result<SigningKey, Refusal> {
        let key = match &self.secret_file {
            Some(file) if self.keys.is_empty() => file.keys().await.and_then(|keys| keys.first()),
            _ => self.keys.first(),
        };
        key.ok_or(Refusal::Secrets)
    }

    /// Reads the message of a verified request.
    fn read(
        &self,
        signed: &SignedHeaders<'_>,
        headers: &HeaderMap,
        payload: Bytes,
    ) -> Result<Message, Refusal> {
        let (id, kind) = signed.id_and_kind(&payload)?;
        let text = |name: &str| header(headers, name).map(str::to_owned);
        let trace_state = text("tracestate").map(|state| ("tracestate".to_owned(), state));
        Ok(Message {
            // Each message has its own key, because senders guarantee no order.
            key: id.clone(),
            id,
            source: self.options.source.clone(),
            topic: self.options.source.clone(),
            kind,
            // A constant, because the timestamp of a signature differs in each attempt, and all deliveries
            // are the same message.
            time: SystemTime::UNIX_EPOCH,
            trace_parent: text("traceparent"),
            content_type: text(CONTENT_TYPE.as_str()),
            headers: trace_state.into_iter().collect(),
            payload,
            ..Message::default()
        })
    }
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
