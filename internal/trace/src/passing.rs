//! Spans that record nothing, for programs without OpenTelemetry.

use std::fmt::Display;

use tokio::task::futures::TaskLocalFuture;

use crate::SpanKind;
use crate::context::TraceContext;

tokio::task_local! {
    static CURRENT: Span;
}

/// A span, or nothing if the code runs outside of any trace. It ends when its last clone is dropped.
#[derive(Clone, Debug, Default)]
pub struct Span(Option<TraceContext>);

impl Span {
    /// The span in which the calling code runs.
    pub fn current() -> Self {
        CURRENT.try_get().unwrap_or_default()
    }

    /// The span of a caller in another process.
    pub fn remote(caller: Option<TraceContext>) -> Self {
        Self(caller)
    }

    /// Returns this span. With the feature `otlp` it starts a child, or a new trace if this span belongs to
    /// no trace.
    #[must_use]
    pub fn child(
        &self,
        _name: &'static str,
        _kind: SpanKind,
        _attributes: &[(&'static str, &dyn Display)],
    ) -> Self {
        self.clone()
    }

    /// Whether the span belongs to a trace.
    pub fn is_traced(&self) -> bool {
        self.0.is_some()
    }

    /// The context for the calls that are made in this span.
    pub fn context(&self) -> Option<TraceContext> {
        self.0.clone()
    }

    /// Does nothing. With the feature `otlp` it sets an attribute.
    pub fn set(&self, _attribute: &'static str, _value: &'static str) {}

    /// Does nothing. With the feature `otlp` it marks the span as failed.
    pub fn fail(&self, _error: &str) {}

    /// Runs a future in this span. Tasks that the future spawns do not inherit the span.
    pub fn scope<F: Future>(&self, future: F) -> TaskLocalFuture<Self, F> {
        CURRENT.scope(self.clone(), future)
    }

    /// Runs a function in this span.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        CURRENT.sync_scope(self.clone(), work)
    }
}
