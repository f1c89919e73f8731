//! Clients and the commands of operators refuse a node whose certificate is revoked, although that node does
//! not tell them.

use unanimo_client::{Client, Credentials};
use unanimo_core::error_chain;
use unanimo_harness::{Authority, eventually};
use unanimo_proto::v1;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_transport::certificate::Certificate;
use unanimo_transport::revocations::learn;
use unanimo_transport::{Connector as _, PlainText, TlsConnector, certificate_refused};

use crate::binary::unanimo;
use crate::cluster::{TIMEOUT, TestCluster, new_transaction};

const REFUSAL: &str = "an operator has revoked the peer's certificate";

/// The list of the node at this address, or why the connector does not get it.
async fn list(connector: &TlsConnector, address: &str) -> Result<Vec<String>, String> {
    let mut node = CoordinatorClient::new(connector.channel(address).unwrap());
    let reply = node.get_revocations(v1::GetRevocationsRequest {}).await;
    Ok(reply.map_err(|error| error_chain(&error))?.into_inner().revoked)
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_and_commands_refuse_a_revoked_node() {
    let authority = Authority::new("authority");
    let mut cluster = TestCluster::start_with_tls(&authority).await;
    let nodes = [0, 1, 2].map(|index| cluster.address(index));
    let unanimo_coordinator::TlsConfig::On { certificates, .. } = cluster.config(0).tls else {
        unreachable!()
    };
    let leaked = Certificate::from_pem(&std::fs::read(certificates.join("tls.crt")).unwrap()).unwrap();
    let (serial, operator) = (leaked.serial().to_owned(), authority.connector("operator/alice"));
    let revoke = async |cluster: &TestCluster, undo: bool| {
        let request = v1::RevokeCertificateRequest {
            serial: serial.clone(),
            undo,
            ..Default::default()
        };
        eventually("the change at both other nodes", async || {
            for index in [1, 2] {
                let mut admin = AdminClient::new(operator.channel(&cluster.address(index)).unwrap());
                drop(admin.revoke_certificate(request.clone()).await);
            }
            let lists = [
                list(&operator, &nodes[1]).await.ok()?,
                list(&operator, &nodes[2]).await.ok()?,
            ];
            lists.iter().all(|list| list.is_empty() == undo).then_some(())
        })
        .await;
    };
    // The first node misses its revocation.
    eventually("a list at the first node", async || {
        list(&operator, &nodes[0]).await.ok()
    })
    .await;
    cluster.stop_node(0).await;
    revoke(&cluster, false).await;
    // A node's handshakes follow its table with a delay, during which the leader would still replicate to the
    // first node.
    let revoked = TlsConnector::new(Credentials::open(certificates).unwrap(), PlainText::Refused);
    for address in &nodes[1..] {
        eventually("a refused handshake", async || {
            let mut node = CoordinatorClient::new(revoked.channel(address).unwrap());
            let error = node.get_revocations(v1::GetRevocationsRequest {}).await.err()?;
            certificate_refused(&error).then_some(())
        })
        .await;
    }
    cluster.start_node(0);
    let own = eventually("the first node", async || list(&operator, &nodes[0]).await.ok()).await;
    assert!(own.is_empty(), "{own:?}");

    // The loops repeat only if a busy machine exceeds the timeout of a question.
    let connector = eventually("a client that refuses the node", async || {
        let credentials = Credentials::open(authority.folder("client/billing")).unwrap();
        let client = Client::connect_with(credentials.clone(), "test".parse().unwrap(), &nodes).unwrap();
        client.outcome(new_transaction(), TIMEOUT).await.unwrap();
        let connector = TlsConnector::new(credentials, PlainText::Refused);
        let refused = list(&connector, &nodes[0]).await.err()?;
        refused.contains(REFUSAL).then_some(connector)
    })
    .await;
    let folder = authority.folder("operator/bob").display().to_string();
    for command in ["status", "audit", "snapshot"] {
        eventually("a command that refuses the node", async || {
            let output = unanimo(&["--certificates", &folder, command, "--node", &nodes[0]]);
            (!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(REFUSAL))
                .then_some(())
        })
        .await;
    }

    // One answer of three does not end the revocation, and two do.
    let credentials = connector.credentials().unwrap();
    revoke(&cluster, true).await;
    learn(
        &connector,
        &[nodes[0].clone(), nodes[0].clone(), nodes[1].clone()],
    )
    .await;
    assert_eq!(credentials.revoked().len(), 1);
    eventually("the end of the revocation", async || {
        learn(&connector, &nodes).await;
        credentials.revoked().is_empty().then_some(())
    })
    .await;
}
