//! Exports the spans of this process by OTLP over gRPC, configured by the standard environment variables.
//!
//! Spans wait in a bounded queue. They are dropped if the queue is full or the collector refuses them, so the
//! export never delays a transaction.

use std::env;

#[cfg(feature = "otlp")]
use opentelemetry_sdk::trace::SdkTracerProvider;

/// Each of these variables turns the export on.
const ENDPOINTS: [&str; 2] = [
    "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
    "OTEL_EXPORTER_OTLP_ENDPOINT",
];

/// How long an exiting process waits until its last spans are sent.
#[cfg(feature = "otlp")]
const FLUSH_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);

/// The export of this process's spans. Dropping it sends the remaining spans, for five seconds at most, so
/// `main` keeps it until the node has stopped.
#[derive(Debug, Default)]
pub struct SpanExport {
    /// None if the environment names no collector.
    #[cfg(feature = "otlp")]
    provider: Option<SdkTracerProvider>,
}

impl SpanExport {
    /// Starts the export if the environment names a collector. To be called in a runtime with several
    /// threads: dropping the export blocks one thread, while another sends the remaining spans.
    pub fn start() -> Self {
        let mut endpoints = ENDPOINTS.iter().filter_map(env::var_os);
        match endpoints.any(|endpoint| !endpoint.is_empty()) {
            true => Self::connect(),
            false => Self::default(),
        }
    }

    #[cfg(not(feature = "otlp"))]
    fn connect() -> Self {
        tracing::warn!("no spans are exported: build this program with --features otlp");
        Self::default()
    }

    #[cfg(feature = "otlp")]
    fn connect() -> Self {
        let exporter = match opentelemetry_otlp::SpanExporter::builder().with_tonic().build() {
            Ok(exporter) => reporting::ReportingExporter::new(exporter),
            Err(error) => {
                // The error may quote the address, with its credentials.
                let error = error.to_string();
                let error = unanimo_core::unless_secret(&error);
                tracing::warn!(%error, "no spans are exported: set the collector address to http://HOST:4317, without quotes");
                return Self::default();
            }
        };
        let provider = SdkTracerProvider::builder().with_batch_exporter(exporter).build();
        opentelemetry::global::set_tracer_provider(provider.clone());
        Self {
            provider: Some(provider),
        }
    }
}

#[cfg(feature = "otlp")]
impl Drop for SpanExport {
    fn drop(&mut self) {
        if let Some(provider) = &self.provider {
            // After the timeout the last spans are lost.
            let _ = provider.shutdown_with_timeout(FLUSH_TIMEOUT);
        }
    }
}

#[cfg(feature = "otlp")]
mod reporting {
    use std::sync::atomic::{AtomicBool, Ordering};

    use opentelemetry_otlp::SpanExporter;
    use opentelemetry_sdk::Resource;
    use opentelemetry_sdk::error::OTelSdkResult;
    use opentelemetry_sdk::trace::{self, SpanData};

    /// Logs when the collector stops accepting spans, and when it recovers. The exporter itself would log
    /// each failed batch.
    #[derive(Debug)]
    pub(super) struct ReportingExporter {
        exporter: SpanExporter,
        fails: AtomicBool,
    }

    impl ReportingExporter {
        pub(super) fn new(exporter: SpanExporter) -> Self {
            Self {
                exporter,
                fails: AtomicBool::new(false),
            }
        }
    }

    impl trace::SpanExporter for ReportingExporter {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            let exported = self.exporter.export(batch).await;
            let failed = self.fails.swap(exported.is_err(), Ordering::Relaxed);
            match &exported {
                Err(error) if !failed => {
                    tracing::warn!(%error, "span export failed; dropping spans until the collector accepts them");
                }
                Ok(()) if failed => tracing::info!("span export resumed"),
                Ok(()) | Err(_) => {}
            }
            exported
        }

        fn set_resource(&mut self, resource: &Resource) {
            self.exporter.set_resource(resource);
        }
    }
}
