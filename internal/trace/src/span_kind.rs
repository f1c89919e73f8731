//! Kinds of spans: those of OpenTelemetry that Unanimo needs.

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
