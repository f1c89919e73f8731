//! Puts the calls of tonic, hyper, reqwest or any other tower service into a transaction.

use std::sync::Arc;
use std::task::{self, Poll};

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use thiserror::Error;
use tonic::Status;
use tower::{Layer, Service};
use unanimo_core::ParticipantId;

use super::{Calls, ReplyBody};

/// Why a call within a transaction has no reply. A generated gRPC client turns it into a status.
#[derive(Debug, Error)]
pub enum SendError<E> {
    /// The call was not sent, because the transaction has ended or can only be aborted.
    #[error("{}", .0.message())]
    NotSent(#[source] Status),
    /// The error of the HTTP or gRPC client. Unless it failed to connect, the transaction can only be aborted.
    #[error("{0}")]
    Transport(#[source] E),
}

/// Tower layer that adds a transaction's context to calls and reads the branch reports of the replies.
#[derive(Clone)]
pub struct TransactionLayer {
    calls: Arc<Calls>,
    participant: Option<ParticipantId>,
}

impl TransactionLayer {
    /// A layer for these calls. `participant` is the one whose handler makes them.
    #[doc(hidden)]
    pub fn new(calls: &Arc<Calls>, participant: Option<ParticipantId>) -> Self {
        let calls = Arc::clone(calls);
        Self { calls, participant }
    }

    /// Sends a request within the transaction: see [`InteractiveTransaction::send`].
    ///
    /// # Errors
    ///
    /// [`SendError`] if there is no reply.
    ///
    /// [`InteractiveTransaction::send`]: crate::InteractiveTransaction::send
    #[cfg(feature = "reqwest")]
    pub async fn send(
        &self,
        request: reqwest::RequestBuilder,
    ) -> Result<reqwest::Response, SendError<reqwest::Error>> {
        let (http, request) = request.build_split();
        let mut request = request.map_err(SendError::Transport)?;
        let mut url = request.url().clone();
        url.set_fragment(None);
        let guard = self.calls.begin(self.participant.as_ref(), request.headers_mut());
        let guard = guard.map_err(SendError::NotSent)?;
        let reply = match http.execute(request).await {
            Ok(reply) => reply,
            Err(error) => {
                if error.is_builder() || error.is_redirect() {
                    guard.note_defect(unanimo_core::error_chain(&error));
                }
                guard.note_error(&error);
                return Err(SendError::Transport(error));
            }
        };
        // reqwest has discarded the first reply, and with it the report of whatever that one joined.
        if *reply.url() != url {
            let (from, to) = (url.path(), reply.url().path());
            guard.note_defect(format!(
                "it was redirected from {from} to {to}; call the final URL"
            ));
        }
        // The conversions drop the URL, which only a builder can put into the extensions.
        let mut with_url = reqwest::ResponseBuilderExt::url(http::Response::builder(), reply.url().clone());
        let mut reply = guard
            .note_reply(reply.into())
            .map(reqwest::Body::wrap::<ReplyBody<reqwest::Body>>);
        if let Some(extensions) = with_url.extensions_mut() {
            reply.extensions_mut().extend(std::mem::take(extensions));
        }
        Ok(reply.into())
    }
}

impl<S> Layer<S> for TransactionLayer {
    type Service = TransactionChannel<S>;

    fn layer(&self, inner: S) -> TransactionChannel<S> {
        let layer = self.clone();
        TransactionChannel { inner, layer }
    }
}

/// A channel whose calls belong to a transaction.
#[derive(Clone)]
pub struct TransactionChannel<S> {
    inner: S,
    layer: TransactionLayer,
}

impl<S, B, R> Service<http::Request<B>> for TransactionChannel<S>
where
    S: Service<http::Request<B>, Response = http::Response<R>>,
    S::Future: Send + 'static,
    S::Error: std::error::Error + Send + 'static,
    R: Send + 'static,
{
    type Response = http::Response<ReplyBody<R>>;
    type Error = SendError<S::Error>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, cx: &mut task::Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx).map_err(SendError::Transport)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        let TransactionLayer { calls, participant } = &self.layer;
        let guard = match calls.begin(participant.as_ref(), request.headers_mut()) {
            Ok(guard) => guard,
            Err(refused) => return ready(Err(SendError::NotSent(refused))).boxed(),
        };
        let answered = self.inner.call(request);
        async move {
            match answered.await {
                Ok(reply) => Ok(guard.note_reply(reply)),
                Err(error) => {
                    guard.note_error(&error);
                    Err(SendError::Transport(error))
                }
            }
        }
        .boxed()
    }
}
