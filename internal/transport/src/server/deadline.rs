//! Deadlines of gRPC callers.

use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, Either, FutureExt as _};
use http::{HeaderMap, Request, Response};
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tower::{Layer, Service};

/// Header with the timeout of a call.
const HEADER: &str = "grpc-timeout";
/// tonic ends an overdue call with `CANCELLED`. This layer ends it a millisecond earlier, with
/// `DEADLINE_EXCEEDED`.
const DEADLINE_MARGIN: Duration = Duration::from_millis(1);

/// The deadline of a request, in its extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline(Instant);

impl Deadline {
    /// A deadline at this instant.
    pub const fn at(until: Instant) -> Self {
        Self(until)
    }

    /// Time until the deadline; zero once it has passed.
    pub fn remaining(self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// The error after the deadline.
    pub fn exceeded() -> Status {
        Status::deadline_exceeded("the caller's deadline has passed; outcome unknown")
    }
}

/// Ends calls at their deadline with `DEADLINE_EXCEEDED`, and adds the [`Deadline`] to the request, for
/// forwarding.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeadlineLayer;

impl<S> Layer<S> for DeadlineLayer {
    type Service = DeadlineService<S>;

    fn layer(&self, inner: S) -> DeadlineService<S> {
        DeadlineService { inner }
    }
}

/// See [`DeadlineLayer`].
#[derive(Clone, Copy, Debug)]
pub struct DeadlineService<S> {
    inner: S,
}

impl<S, Q, A> Service<Request<Q>> for DeadlineService<S>
where
    S: Service<Request<Q>, Response = Response<A>>,
    S::Future: Send + 'static,
    A: Default,
{
    type Response = Response<A>;
    type Error = S::Error;
    type Future = Either<S::Future, BoxFuture<'static, Result<Response<A>, S::Error>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Q>) -> Self::Future {
        let timeout = timeout_of(request.headers());
        let Some(until) = timeout.and_then(|timeout| Instant::now().checked_add(timeout)) else {
            return Either::Left(self.inner.call(request));
        };
        request.extensions_mut().insert(Deadline::at(until));
        let answering = timeout_at(until - DEADLINE_MARGIN, self.inner.call(request));
        Either::Right(
            async move {
                match answering.await {
                    Ok(answered) => answered,
                    Err(_) => Ok(Deadline::exceeded().into_http()),
                }
            }
            .boxed(),
        )
    }
}

/// Parses the `grpc-timeout` header. A malformed timeout is ignored, as in tonic.
fn timeout_of(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(HEADER)?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.is_empty() || digits.len() > 8 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let number: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn the_grpc_timeout_header_is_parsed() {
        let cases = [
            ("2H", Some(7200 * 1_000_000_000)),
            ("3M", Some(180 * 1_000_000_000)),
            ("99999999S", Some(99_999_999 * 1_000_000_000)),
            ("250m", Some(250_000_000)),
            ("7u", Some(7000)),
            ("9n", Some(9)),
            ("", None),
            ("S", None),
            ("+1S", None),
            ("1", None),
            ("1s", None),
            ("123456789S", None),
        ];
        for (text, nanoseconds) in cases {
            let headers = HeaderMap::from_iter([(
                http::HeaderName::from_static(HEADER),
                http::HeaderValue::from_static(text),
            )]);
            let read = timeout_of(&headers).map(|timeout| timeout.as_nanos());
            assert_eq!(read, nanoseconds, "{text:?}");
        }
    }
}
