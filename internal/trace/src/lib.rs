//! Internal to Unanimo: distributed traces, and the rate limit of log lines.
//!
//! A [`TraceContext`] is the position of a call or a message in a trace, and a [`Span`]
//! continues the trace.
//!
//! ```
//! use unanimo_trace::{Span, SpanKind, TraceContext};
//!
//! # let mut headers = http::HeaderMap::new();
//! # headers.insert("traceparent", http::HeaderValue::from_static("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"));
//! let caller = Span::remote(TraceContext::from_headers(&headers));
//! let span = caller.child("prepare", SpanKind::Server, &[("participant", &"stock")]);
//! // Code that runs in the span gets it from `Span::current`, and propagates its context.
//! let passed_on = span.enter(|| Span::current().context());
//! assert_eq!(passed_on, span.context());
//! ```
//!
//! With the feature `otlp` spans are recorded by OpenTelemetry's global tracer provider, and
//! [`Span::current`] also finds the spans of other libraries. Without the feature or a provider nothing is
//! recorded, and the context is propagated unchanged.
//!
//! Attributes are ids and names, never payloads, keys or other content of callers.
//!
//! A failure that lasts would be logged by every call. Each crate limits such lines with a [`LogLimiter`].

mod context;
mod log_limiter;
#[cfg(not(feature = "otlp"))]
mod passing;
#[cfg(feature = "otlp")]
mod recording;

use std::fmt::Display;
use std::pin::Pin;

pub use context::TraceContext;
pub use log_limiter::LogLimiter;
#[cfg(not(feature = "otlp"))]
pub use passing::Span;
#[cfg(feature = "otlp")]
pub use recording::Span;

/// The role of the process in the work that a span covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// The process calls another process and waits for the reply.
    Client,
    /// The process serves a call.
    Server,
    /// The process handles a message.
    Consumer,
}

impl Span {
    /// The span of a call's handler. If the caller has sent no context, there is no span: otherwise each such
    /// call would begin a new trace.
    #[must_use]
    pub fn answering(
        caller: Option<TraceContext>,
        name: &'static str,
        attributes: &[(&'static str, &dyn Display)],
    ) -> Self {
        match caller {
            Some(caller) => Self::remote(Some(caller)).child(name, SpanKind::Server, attributes),
            None => Self::default(),
        }
    }

    /// As [`scope`](Self::scope), for a boxed future. If this span belongs to no trace, returns the future
    /// unchanged.
    pub fn scope_boxed<T: 'static>(
        &self,
        future: Pin<Box<dyn Future<Output = T> + Send>>,
    ) -> Pin<Box<dyn Future<Output = T> + Send>> {
        match self.is_traced() {
            true => Box::pin(self.scope(future)),
            false => future,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This also holds with the feature `otlp`, because these tests install no tracer provider.
    #[test]
    fn without_a_provider_spans_propagate_the_caller_context() {
        let caller = TraceContext::parse("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "foo=1");
        assert!(caller.is_some());
        let passed_on = |span: &Span| span.enter(|| Span::current().context());
        let span = Span::remote(caller.clone()).child("call", SpanKind::Client, &[("number", &1)]);
        assert_eq!((span.is_traced(), passed_on(&span)), (true, caller.clone()));
        assert_eq!(passed_on(&Span::answering(caller.clone(), "call", &[])), caller);
        for nothing in [
            Span::answering(None, "call", &[]),
            Span::default(),
            Span::current(),
        ] {
            assert_eq!((nothing.is_traced(), passed_on(&nothing)), (false, None));
        }
    }
}
