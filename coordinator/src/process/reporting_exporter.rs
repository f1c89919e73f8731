//! Decorator of the span exporter: two log lines for each outage of the collector.

use std::sync::atomic::{AtomicBool, Ordering};

use opentelemetry_otlp::SpanExporter;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{self, SpanData};

/// Logs when the collector stops accepting spans, and when it recovers. The exporter itself would log each
/// failed batch.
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
