//! The format, the colours and the filter of a process's log.

use std::io::IsTerminal as _;

use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::writer::BoxMakeWriter;

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Installs the log subscriber (possible only once per process). `writer` has to write to standard error.
///
/// The filter is `RUST_LOG`, or `default` if that is empty or missing. Only terminals get colours, and
/// `NO_COLOR` turns them off.
pub fn log_to<W>(writer: W, format: LogFormat, default: &str)
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    log_to_boxed(BoxMakeWriter::new(writer), format, default);
}

/// [`log_to`] without type parameters: the subscriber is compiled here, and not again in each program.
fn log_to_boxed(writer: BoxMakeWriter, format: LogFormat, default: &str) {
    let (filter, unusable) = filter(std::env::var("RUST_LOG").unwrap_or_default().trim(), default);
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(!plain && std::io::stderr().is_terminal())
        .log_internal_errors(false)
        .with_writer(writer);
    match format {
        LogFormat::Text => lines.init(),
        LogFormat::Json => lines.json().flatten_event(true).init(),
    }
    if let Some(error) = unusable {
        tracing::warn!(%error, filter = default, "RUST_LOG cannot be used; using the default filter");
    }
}

fn filter(configured: &str, default: &str) -> (EnvFilter, Option<tracing_subscriber::filter::ParseError>) {
    if configured.is_empty() {
        return (EnvFilter::new(default), None);
    }
    match EnvFilter::try_new(configured) {
        Ok(filter) => (filter, None),
        Err(error) => (EnvFilter::new(default), Some(error)),
    }
}
