//! What Unanimo's programs share: arguments, log, signals, runtime, version, and the port for metrics.
//!
//! This crate is internal. It lets the agent and the relay behave like a node without compiling one.

mod arguments;
mod http_port;
mod http_request;
mod log;
mod process_metrics;
mod runtime;
mod sibling;
mod signals;

pub use arguments::{duration, expanded_path, parse_arguments};
pub use http_port::{ExportError, VOTE_TIME, export_metrics, export_with_readiness, watch_exporter};
pub use http_request::serve_request;
pub use log::{LOG_FILTER, LogFormat, LogLines, LogOutput, log_to};
pub use process_metrics::PROCESS_METRICS;
pub use runtime::runtime;
pub use sibling::{DelegationError, SiblingProgram};
pub use signals::{ReloadSignal, server_signals, until_terminated};

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The abbreviated hash of the commit that this program was built from. Empty if the build did not find it.
pub const COMMIT: &str = env!("UNANIMO_COMMIT");
/// Version and commit as text.
pub const VERSION_AND_COMMIT: &str = env!("UNANIMO_VERSION");
