//! A collector of spans, which serves OTLP over gRPC.

#![allow(clippy::unwrap_used, reason = "only tests call this, and a panic fails them")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

/// Stores the spans that it receives. Clones share them.
#[derive(Clone, Default)]
pub struct Collector {
    /// Each span with the name of its service.
    spans: Arc<Mutex<Vec<(String, Span)>>>,
}

impl Collector {
    /// Starts a collector that serves until the runtime ends. Returns the collector and its endpoint.
    pub async fn start() -> (Self, String) {
        let collector = Self::default();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let server = Server::builder().add_service(TraceServiceServer::new(collector.clone()));
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
        (collector, endpoint)
    }

    /// The path from the root to each span of a trace. Each step has the service, the span name, and the
    /// participant if there is one: `shop:order > shop:Participant/Prepare(stock)`.
    pub fn span_paths(&self, trace: u128) -> BTreeSet<String> {
        let spans = self.spans.lock();
        let of_trace = spans
            .iter()
            .filter(|(_, span)| span.trace_id == trace.to_be_bytes());
        let of_trace: BTreeMap<&[u8], &(String, Span)> = of_trace
            .map(|found| (found.1.span_id.as_slice(), found))
            .collect();
        let path_to = |last: &&(String, Span)| {
            let mut names = Vec::new();
            let mut next = Some(*last);
            while let Some((service, span)) = next {
                let participant = text(&span.attributes, "participant");
                let participant = participant.map(|name| format!("({name})")).unwrap_or_default();
                names.push(format!("{service}:{}{participant}", span.name));
                next = of_trace.get(span.parent_span_id.as_slice()).copied();
            }
            names.reverse();
            names.join(" > ")
        };
        of_trace.values().map(path_to).collect()
    }

    /// The ids of all received traces.
    pub fn traces(&self) -> BTreeSet<u128> {
        let spans = self.spans.lock();
        let ids = spans
            .iter()
            .map(|(_, span)| <[u8; 16]>::try_from(span.trace_id.as_slice()));
        ids.map(|id| u128::from_be_bytes(id.unwrap())).collect()
    }
}

fn text(attributes: &[KeyValue], key: &str) -> Option<String> {
    let attribute = attributes.iter().find(|attribute| attribute.key == key)?;
    match attribute.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some(text.clone()),
        other => panic!("{key}: {other:?}"),
    }
}

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let mut spans = self.spans.lock();
        for resource in request.into_inner().resource_spans {
            let attributes = resource
                .resource
                .map_or_else(Vec::new, |resource| resource.attributes);
            let service = text(&attributes, "service.name").unwrap_or_default();
            let found = resource.scope_spans.into_iter().flat_map(|scope| scope.spans);
            spans.extend(found.map(|span| (service.clone(), span)));
        }
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}
