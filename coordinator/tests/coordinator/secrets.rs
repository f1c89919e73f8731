//! Private keys and operations stay out of logs, errors and metrics.

use std::fs;

use tonic::Code;
use unanimo_harness::{Authority, Validity, eventually};
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::{describe, v1};
use unanimo_transport::{Connector as _, Credentials, PlainText, TlsConnector};

use crate::cluster::{free_port, new_transaction, until_known};
use crate::process::{Node, get};

const OPERATION: &str = "pay 4711 to alice";

#[tokio::test(flavor = "multi_thread")]
async fn no_log_error_or_metric_shows_a_key_or_an_operation() {
    let authority = Authority::new("authority");
    let folder = |role: &str| authority.folder_for(&format!("spiffe://demo/{role}"), Validity::Always);
    let (certificates, metrics) = (folder("node/1"), format!("127.0.0.1:{}", free_port()));
    let keys = format!(
        "certificates = \"{}\"\nmetrics_address = \"{metrics}\"",
        certificates.display()
    );
    let node = Node::start_with("export RUST_LOG=debug,openraft=info", &keys, "");
    let connect = |role: &str| {
        let connector = TlsConnector::new(Credentials::open(folder(role)).unwrap(), PlainText::Refused);
        connector.channel(&node.address).unwrap()
    };
    let mut operator = AdminClient::new(connect("operator/alice"));
    eventually("the node leads", async || {
        let status = operator.get_status(v1::GetStatusRequest::default()).await;
        status.ok()?.into_inner().ready.then_some(())
    })
    .await;

    // Refused, because there is no such participant.
    let client = connect("client/billing");
    let branch = v1::Branch {
        participant: "bank".to_owned(),
        operation: OPERATION.as_bytes().to_vec().into(),
    };
    let submit = v1::SubmitRequest {
        idempotency_key: String::new(),
        identity: String::new(),
        cluster: "demo".to_owned(),
        transaction: new_transaction().to_string(),
        branches: vec![branch],
        voting_timeout_ms: 0,
        ..Default::default()
    };
    let refused = until_known(async || {
        let mut coordinator = CoordinatorClient::new(client.clone());
        coordinator.submit(submit.clone()).await
    })
    .await
    .unwrap_err();
    eventually("a refusal", async || {
        let mut admin = AdminClient::new(client.clone());
        let snapshot = admin.take_snapshot(v1::TakeSnapshotRequest::default()).await;
        (snapshot.unwrap_err().code() == Code::PermissionDenied).then_some(())
    })
    .await;

    // Without line breaks a PEM parser takes the whole key for the name of a section, which its error could
    // quote.
    let key = fs::read_to_string(certificates.join("tls.key")).unwrap();
    fs::write(certificates.join("tls.key"), key.replace('\n', "")).unwrap();
    node.process.until_logged("certificates not reloaded").await;

    let page = get(&metrics, "/metrics").unwrap().1;
    let forbidden = "unanimo_coordinator_forbidden_total{call=\"TakeSnapshot\",role=\"client\"} 1";
    assert!(page.contains(forbidden), "{page}");
    let secrets = key.lines().filter(|line| !line.starts_with("-----"));
    for text in [node.process.log(), page, describe(&refused)] {
        for secret in secrets.clone().chain([OPERATION]) {
            let numbers = format!("{:?}", secret.as_bytes());
            let is_shown = text.contains(secret) || text.contains(numbers.trim_matches(['[', ']']));
            assert!(!is_shown, "{secret} is in {text}");
        }
    }
}
