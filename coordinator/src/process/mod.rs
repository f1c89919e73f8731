//! The environment of a program that runs a node: runtime, signals, log, spans, disk and HTTP connections.

mod disk_space;
mod http_request;
mod log_output;
mod logging;
#[cfg(feature = "otlp")]
mod reporting_exporter;
mod runtime;
mod signals;
mod span_export;

pub(crate) use disk_space::DiskSpaceReader;
pub(crate) use http_request::serve_request;
pub use log_output::{LOG_FILTER, LogLines, LogOutput};
pub use logging::{LogFormat, log_to};
pub use runtime::runtime;
pub use signals::{ReloadSignal, server_signals, until_terminated};
pub use span_export::SpanExport;
