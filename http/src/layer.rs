//! Idempotency-key middleware, for axum's `Router::layer` or tower's `ServiceBuilder`.

use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use http::{Request, Response};
use tower::{Layer, Service};
use unanimo_messages::{BoxError, Database};

use crate::handling::{Failure, RequestHandler};
use crate::identity::Caller;
use crate::options::IdempotencyOptions;

/// Runs each request once, and replays the stored response to its retries. Requests with a safe method, such
/// as GET, HEAD and OPTIONS, are forwarded unchanged.
///
/// Clones share their connections. Routes that share a database may have separate layers, provided that the
/// layers identify callers in the same way.
pub struct Idempotency<D: Database>(Arc<RequestHandler<D>>);

/// The service that [`Idempotency`] wraps around another one.
pub struct IdempotencyService<S, D: Database> {
    handler: S,
    handling: Arc<RequestHandler<D>>,
}

impl<D: Database> Idempotency<D> {
    /// A layer with the default options. It opens connections to the service's database on demand.
    pub fn new(database: D, caller: Caller) -> Self {
        Self::with_options(database, caller, IdempotencyOptions::default())
    }

    /// A layer with these options.
    pub fn with_options(database: D, caller: Caller, options: IdempotencyOptions) -> Self {
        Self(Arc::new(RequestHandler::new(database, caller, options)))
    }

    /// Removes the responses that are older than [`IdempotencyOptions::retention`], and returns their number.
    /// The layer does this automatically after a request, at most once a minute.
    ///
    /// # Errors
    ///
    /// The database failed. Some responses may have been removed already.
    pub async fn clean_up(&self) -> Result<u64, BoxError> {
        self.0.store.clean_up().await
    }
}

impl<D: Database> Clone for Idempotency<D> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S, D: Database> Layer<S> for Idempotency<D> {
    type Service = IdempotencyService<S, D>;

    fn layer(&self, handler: S) -> Self::Service {
        IdempotencyService {
            handler,
            handling: Arc::clone(&self.0),
        }
    }
}

impl<S: Clone, D: Database> Clone for IdempotencyService<S, D> {
    fn clone(&self) -> Self {
        Self {
            handler: self.handler.clone(),
            handling: Arc::clone(&self.handling),
        }
    }
}

impl<S, D, B, R> Service<Request<B>> for IdempotencyService<S, D>
where
    S: Service<Request<Body>, Response = Response<R>> + Clone + Send + 'static,
    S::Error: Send,
    S::Future: Send,
    D: Database,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
    R: http_body::Body<Data = Bytes> + Send + 'static,
    R::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.handler.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // `poll_ready` applies to this instance, not to its clones. So the call takes the ready instance, and
        // leaves a clone for later requests.
        let clone = self.handler.clone();
        let mut handler = std::mem::replace(&mut self.handler, clone);
        let request = request.map(Body::new);
        if request.method().is_safe() {
            let response = handler.call(request);
            return response.map_ok(|response| response.map(Body::new)).boxed();
        }
        let handling = Arc::clone(&self.handling);
        let answer = async move {
            match Arc::clone(&handling).answer(handler, request).await {
                Ok(response) => Ok(response),
                Err(Failure::Refused(refusal)) => Ok(refusal
                    .into_response(&handling.options.documentation)
                    .map(Body::from)),
                Err(Failure::Service(error)) => Err(error),
            }
        };
        answer.boxed()
    }
}
