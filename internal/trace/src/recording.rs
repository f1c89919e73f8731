//! Spans that OpenTelemetry records.

use std::fmt::Display;

use opentelemetry::trace::{
    self, FutureExt as _, Span as _, SpanBuilder, SpanContext, Status, TraceContextExt as _, WithContext,
};
use opentelemetry::{Context, KeyValue, global};

use crate::SpanKind;
use crate::context::TraceContext;

const TRACER: &str = "unanimo";

/// A span, or nothing if the code runs outside of any trace. It ends when its last clone is dropped.
#[derive(Clone, Debug, Default)]
pub struct Span(Context);

impl Span {
    /// The span in which the calling code runs.
    pub fn current() -> Self {
        Self(Context::current())
    }

    /// The span of a caller in another process.
    pub fn remote(caller: Option<TraceContext>) -> Self {
        let context = Context::new();
        Self(match caller {
            Some(caller) => context.with_remote_span_context(SpanContext::from(&caller)),
            None => context,
        })
    }

    /// Starts a child of this span, or a new trace if this span belongs to no trace.
    #[must_use]
    pub fn child(
        &self,
        name: &'static str,
        kind: SpanKind,
        attributes: &[(&'static str, &dyn Display)],
    ) -> Self {
        let Self(parent) = self;
        let builder = SpanBuilder::from_name(name).with_kind(kind.into());
        let mut span = builder.start_with_context(&global::tracer(TRACER), parent);
        let of_parent = parent.span().span_context().clone();
        if !span.span_context().is_valid() || *span.span_context() == of_parent {
            // There is no tracer provider. The result keeps the parent's context but not the parent's span,
            // because another library may record that span, and the child's attributes must not be added to
            // it.
            return Self(parent.with_remote_span_context(of_parent));
        }
        if span.is_recording() {
            for (attribute, value) in attributes {
                span.set_attribute(KeyValue::new(*attribute, value.to_string()));
            }
        }
        Self(parent.with_span(span))
    }

    /// Whether the span belongs to a trace.
    pub fn is_traced(&self) -> bool {
        self.0.span().span_context().is_valid()
    }

    /// The context for the calls that are made in this span.
    pub fn context(&self) -> Option<TraceContext> {
        let span = self.0.span();
        let context = span.span_context();
        context.is_valid().then(|| context.into())
    }

    /// Sets an attribute.
    pub fn set(&self, attribute: &'static str, value: &'static str) {
        self.0.span().set_attribute(KeyValue::new(attribute, value));
    }

    /// Marks the span as failed.
    pub fn fail(&self, error: &str) {
        self.0.span().set_status(Status::error(error.to_owned()));
    }

    /// Runs a future in this span. Tasks that the future spawns do not inherit the span.
    pub fn scope<F: Future>(&self, future: F) -> WithContext<F> {
        future.with_context(self.0.clone())
    }

    /// Runs a function in this span.
    pub fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let _entered = self.0.clone().attach();
        work()
    }
}

impl From<SpanKind> for trace::SpanKind {
    fn from(kind: SpanKind) -> Self {
        match kind {
            SpanKind::Client => Self::Client,
            SpanKind::Server => Self::Server,
            SpanKind::Consumer => Self::Consumer,
        }
    }
}

impl From<&TraceContext> for SpanContext {
    fn from(context: &TraceContext) -> Self {
        Self::new(
            context.trace_id().into(),
            context.parent_id().into(),
            trace::TraceFlags::new(context.flags()),
            true,
            context.state().parse().unwrap_or_default(),
        )
    }
}

impl From<&SpanContext> for TraceContext {
    fn from(context: &SpanContext) -> Self {
        Self::new(
            u128::from_be_bytes(context.trace_id().to_bytes()),
            u64::from_be_bytes(context.span_id().to_bytes()),
            context.trace_flags().to_u8(),
            &context.trace_state().header(),
        )
    }
}
