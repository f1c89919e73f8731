//! Spans of a node, and their export. The tests of `unanimo-messages` follow a trace through all processes.

use std::collections::BTreeSet;

use tonic::Request;
use unanimo_harness::{Collector, eventually};
use unanimo_proto::v1;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;

use crate::cluster::{
    ReceivedMessage, TestParticipant, new_transaction, registration, submit_request, until_known,
};
use crate::process::Node;

const TRACE: u128 = 0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c;

#[tokio::test(flavor = "multi_thread")]
async fn span_export_follows_the_environment_and_flushes_at_shutdown() {
    let (collector, endpoint) = Collector::start().await;
    // The batch delay of an hour ensures that the node exports spans only at shutdown.
    let environment = format!(
        "export OTEL_EXPORTER_OTLP_ENDPOINT={endpoint} OTEL_SERVICE_NAME=node OTEL_TRACES_SAMPLER=parentbased_always_off \
         OTEL_BSP_SCHEDULE_DELAY=3600000"
    );
    let mut node = Node::start_with(&environment, "", "");
    let address = format!("http://{}", node.address);
    let mut client = eventually("a connection", async || {
        CoordinatorClient::connect(address.clone()).await.ok()
    })
    .await;
    let bank = TestParticipant::start_unregistered("bank").await;
    let register = v1::RegisterRequest {
        cluster: "demo".to_owned(),
        ..registration(bank.name().as_str(), bank.address())
    };
    until_known(async || client.register(register.clone()).await)
        .await
        .unwrap();
    for trace in [None, Some(TRACE)] {
        let transaction = new_transaction();
        let submit = v1::SubmitRequest {
            cluster: "demo".to_owned(),
            ..submit_request(transaction, &[(&bank, "debit")])
        };
        let submitted = until_known(async || {
            let mut request = Request::new(submit.clone());
            if let Some(trace) = trace {
                let parent = format!("00-{trace:032x}-b7ad6b7169203331-01");
                request
                    .metadata_mut()
                    .insert("traceparent", parent.parse().unwrap());
            }
            client.submit(request).await
        });
        submitted.await.unwrap();
        bank.until_received(&ReceivedMessage::commit(transaction)).await;
    }
    drop(client);
    node.process.signal("-TERM");
    let ended = node.process.ended().await;
    assert!(ended.success(), "{ended}: {}", node.process.log());
    let paths = [
        "node:transaction",
        "node:transaction > node:Participant/Commit(bank)",
        "node:transaction > node:Participant/Prepare(bank)",
    ];
    assert_eq!(
        collector.span_paths(TRACE),
        BTreeSet::from(paths.map(str::to_owned))
    );
    assert_eq!(
        collector.traces(),
        BTreeSet::from([TRACE]),
        "the node ignored OTEL_TRACES_SAMPLER"
    );
}
