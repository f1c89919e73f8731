//! Trace contexts of single calls on a stream, which have no metadata of their own.

use unanimo_trace::TraceContext;

use crate::v1;

/// Encodes a trace context.
pub fn trace_to_wire(context: &TraceContext) -> v1::TraceContext {
    v1::TraceContext {
        parent: context.parent(),
        state: context.state().to_owned(),
    }
}

/// None if the trace context is malformed.
pub fn trace_from_wire(context: &v1::TraceContext) -> Option<TraceContext> {
    TraceContext::parse(&context.parent, &context.state)
}
