//! A trace through all processes: from the caller of a transaction to the handler of the message that a
//! branch has sent.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use opentelemetry::trace::{
    SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState, TracerProvider as _,
};
use opentelemetry::{Context, global};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider};
use tokio::time::{sleep, timeout};
use tracing::instrument::{Instrument as _, WithSubscriber as _};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::layer::SubscriberExt as _;
use unanimo_client::{Client, Decision, Operation};
use unanimo_harness::{Collector, InProcessCluster};
use unanimo_messages::{BoxError, Consumer, Dialect, Event, Inbox, Message, Outbox, Relay, RelayOptions};
use unanimo_participant::ParticipantOptions;
use unanimo_postgres::{Postgres, Sql, Vote};
use unanimo_service_database::servers::TIMEOUT;
use unanimo_service_database::world::World;

use super::broker::Broker;
use super::consumers::quick;
use super::transactions::serve;

const NODES: u16 = 3;

/// Maximum number of orders that the test places. Three suffice, unless the leader changes.
const ORDERS: u128 = 30;

/// Timeout for a trace to reach the collector; longer than an export may take.
const TRACE_TIMEOUT: Duration = Duration::from_secs(20);

/// The child spans of a transaction's span.
const CHILD_SPANS: [&str; 5] = [
    " > shop:Participant/Prepare(orders)",
    " > shop:Participant/Prepare(orders) > shop:Participant/Prepare(orders)",
    " > shop:Participant/Prepare(orders) > shop:Participant/Prepare(orders) > shop:message",
    " > shop:Participant/Commit(orders)",
    " > shop:Participant/Commit(orders) > shop:Participant/Commit(orders)",
];

/// The branch of an order, which sends a message.
async fn place(sql: &mut Sql, order: String) -> Result<Vote, BoxError> {
    let event = Event {
        key: &order,
        kind: "OrderPlaced",
        payload: b"{}",
    };
    Outbox::new("orders").send(sql, event).await?;
    Ok(Vote::Yes)
}

/// Exports the spans of this test. Those of other tests in this process are not recorded.
fn export_to(endpoint: String) -> SdkTracerProvider {
    let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint);
    let provider = SdkTracerProvider::builder()
        .with_resource(Resource::builder().with_service_name("shop").build())
        .with_sampler(Sampler::ParentBased(Box::new(Sampler::AlwaysOff)))
        .with_batch_exporter(exporter.build().unwrap())
        .build();
    global::set_tracer_provider(provider.clone());
    provider
}

/// The context of a caller with this trace id.
fn caller(trace: u128) -> Context {
    let span = SpanContext::new(
        TraceId::from(trace),
        SpanId::from(1),
        TraceFlags::SAMPLED,
        true,
        TraceState::NONE,
    );
    Context::new().with_remote_span_context(span)
}

/// Whether the transaction's span at this path and all spans below it were exported.
fn are_complete(paths: &BTreeSet<String>, transaction: &str) -> bool {
    let below = CHILD_SPANS.map(|below| format!("{transaction}{below}"));
    paths.contains(transaction) && below.iter().all(|path| paths.contains(path))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trace_goes_through_all_nodes_participants_and_messages() {
    let (collector, endpoint) = Collector::start().await;
    let provider = export_to(endpoint);
    let world = World::new(Dialect::Postgres, "traces").await;
    // A long timeout, because votes may wait for a stalled disk.
    let coordinators = InProcessCluster::start("traced", NODES, "limits.voting_timeout_ms = 60000");
    let nodes: Vec<(u64, String)> = (1..).zip(coordinators.addresses()).collect();

    let (cluster, name) = ("traced".parse().unwrap(), "orders".parse().unwrap());
    let (address, data) = (
        coordinators.spare_address(0),
        coordinators.folder().join("orders"),
    );
    let mut options = ParticipantOptions::new(cluster, name, address, coordinators.addresses(), data);
    options.in_flight = 10;
    let postgres = Postgres::connect(&world.url, &options).await.unwrap();
    let broker = Broker::default();
    let relay = Relay::start(RelayOptions::new(&world.url, "shop"), broker.clone());
    let _relay = relay.await.unwrap();
    serve(options, postgres.operation(place)).await;
    let consumer = Consumer::new(Inbox::new("mailer"), broker.subscribe(), world.database.clone());
    let handler = async move |_: Message| -> Result<(), BoxError> { Ok(()) };
    tokio::spawn(consumer.options(quick()).run(handler, pending()));

    let layer = tracing_opentelemetry::layer().with_tracer(provider.tracer("caller"));
    let subscriber = tracing::Dispatch::new(tracing_subscriber::registry().with(layer));
    // The nodes with a complete trace.
    let (mut traced, mut is_forwarded) = (BTreeSet::new(), false);
    for (order, (node, address)) in (1..).zip(nodes.iter().cycle()) {
        if traced.len() == nodes.len() && is_forwarded {
            break;
        }
        assert!(order <= ORDERS, "complete: {traced:?}, forwarded: {is_forwarded}");
        let trace = 0x0af7_6519_16cd_43dd_8448_eb21_1c80_3190 + order;
        let client = Client::connect("traced".parse().unwrap(), [address]).unwrap();
        let ordering = async {
            let span = tracing::info_span!("order");
            span.set_parent(caller(trace)).unwrap();
            let branches = vec![("orders".parse().unwrap(), Operation::new(format!("\"{order}\"")))];
            let submitted = client.submit(client.new_transaction(), branches, TIMEOUT);
            submitted.instrument(span).await.unwrap()
        };
        // If the machine stalls, the leader changes. Then the transaction may abort, or its trace may end
        // with the former leader.
        if ordering.with_subscriber(subscriber.clone()).await != Decision::Commit {
            continue;
        }

        let direct = "shop:order > shop:Coordinator/Submit > shop:transaction";
        let by_follower = "shop:order > shop:Coordinator/Submit > shop:forward > shop:transaction";
        let completion = async {
            loop {
                let provider = provider.clone();
                let flushed = tokio::task::spawn_blocking(move || provider.force_flush());
                // Ignores a failed flush, because the exporter retries.
                let _ = flushed.await.unwrap();
                let paths = collector.span_paths(trace);
                let is_by_follower = are_complete(&paths, by_follower);
                if is_by_follower || are_complete(&paths, direct) {
                    return is_by_follower;
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        if let Ok(is_by_follower) = timeout(TRACE_TIMEOUT, completion).await {
            traced.insert(*node);
            is_forwarded |= is_by_follower;
        }
    }
    // The rest of this process continues without the exporter.
    let stopped = tokio::task::spawn_blocking(move || provider.shutdown());
    let _ = stopped.await.unwrap();
}
