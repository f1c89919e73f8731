//! The audit trail of operators' commands, and revoked certificates.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use tonic::{Code, Request, Response, Status};
use unanimo_core::table::AuditEntry;
use unanimo_core::{Timestamp, error_chain};
use unanimo_harness::{Authority, eventually};
use unanimo_proto::storage::encode_audit_entry;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::{ErrorReason, definite, reason_of, v1};
use unanimo_transport::certificate::Certificate;
use unanimo_transport::{Connector as _, Credentials, PlainText, TlsConnector};

use crate::cluster::{TIMEOUT, TestCluster, new_transaction, registration, until_known};

/// An expected audit entry: the caller, the node, the command, and a prefix of the failure message.
type Entry = (String, u64, String, Option<String>);

async fn trail(cluster: &TestCluster, index: usize) -> Option<Vec<v1::AuditEntry>> {
    let mut node = cluster.admin(index).await;
    let trail = node.get_audit_trail(v1::GetAuditTrailRequest::default()).await;
    Some(trail.ok()?.into_inner().entries)
}

/// The node's refusal of a call. Retries on connection errors: on a busy machine handshakes may time out.
async fn until_refused<T>(mut ask: impl AsyncFnMut() -> Result<T, Status>) -> Status {
    eventually("a refusal", async || {
        let error = ask().await.map(drop).unwrap_err();
        reason_of(&error).is_some().then_some(error)
    })
    .await
}

fn entry(caller: &str, index: usize, command: &str, failure: Option<&str>) -> Entry {
    let failure = failure.map(str::to_owned);
    (caller.to_owned(), index as u64 + 1, command.to_owned(), failure)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_has_the_commands_of_operators_and_their_results() {
    let (authority, begun) = (Authority::new("authority"), Instant::now());
    let mut cluster = TestCluster::start_with_tls(&authority).await;
    let connect = |role: &str, index| {
        let connector: TlsConnector = authority.connector(role);
        AdminClient::new(connector.channel(&cluster.address(index)).unwrap())
    };
    let window = v1::SetRetentionRequest {
        window_seconds: 7200,
        ..Default::default()
    };
    let mut changed_at = 0;
    until_known(async || {
        changed_at = cluster.leader().await;
        let mut alice = connect("operator/alice", changed_at);
        alice.set_retention(window.clone()).await
    })
    .await
    .unwrap();
    let removal = v1::RemoveNodeRequest {
        cluster: "test".to_owned(),
        node: 2,
    };
    let mut expected = vec![entry(
        "operator/alice",
        changed_at,
        "SetRetention window_seconds=7200",
        None,
    )];
    // One of these nodes leads. The others forward the entry to the leader.
    for index in 0..3 {
        // A node retries this call for as long as the cluster lists it at another address, so the trail does
        // not record the refusal.
        let moved = v1::AddNodeRequest {
            cluster: "test".to_owned(),
            node: 2,
            address: cluster.address(0),
        };
        let mut member = connect("node/2", index);
        until_refused(async || member.add_node(moved.clone()).await).await;
        let mut stranger = connect("node/9", index);
        let forged = until_refused(async || stranger.add_node(moved.clone()).await).await;
        assert_eq!(forged.code(), Code::PermissionDenied);
        let command = format!("AddNode node=2 address={}", cluster.address(0));
        let refusal = Some("AddNode needs the role node/2 or operator");
        expected.push(entry("node/9", index, &command, refusal));
        let mut client = connect("client/billing", index);
        let forbidden = until_refused(async || client.remove_node(removal.clone()).await).await;
        assert_eq!(forbidden.code(), Code::PermissionDenied);
        let refusal = Some("RemoveNode needs the role operator");
        expected.push(entry("client/billing", index, "RemoveNode", refusal));
        let mut alice = connect("operator/alice", index);
        let nowhere = v1::RemoveNodeRequest {
            node: 77,
            ..removal.clone()
        };
        until_refused(async || alice.remove_node(nowhere.clone()).await).await;
        expected.push(entry("operator/alice", index, "RemoveNode node=77", Some("")));
    }
    // The trail omits a node's call that changes nothing.
    let listed = v1::AddNodeRequest {
        cluster: "test".to_owned(),
        node: 2,
        address: cluster.address(1),
    };
    eventually("a call that changes nothing", async || {
        let mut member = connect("node/2", cluster.leader().await);
        member.add_node(listed.clone()).await.ok()
    })
    .await;
    // A node certificate is not enough to join the cluster: an operator must add the node.
    let itself = v1::AddNodeRequest {
        cluster: "test".to_owned(),
        node: 9,
        address: cluster.address(0),
    };
    eventually("a refusal by the leader", async || {
        let mut node = connect("node/9", cluster.leader().await);
        let refused = node.add_node(itself.clone()).await.unwrap_err();
        (refused.code() == Code::PermissionDenied).then_some(())
    })
    .await;
    let has_all = async |cluster: &TestCluster, index: usize| {
        let found = trail(cluster, index).await?;
        let is_there = |(caller, node, command, failure): &Entry| {
            found.iter().any(|found| {
                let same_failure = match (&found.failure, failure) {
                    (Some(found), Some(expected)) => found.starts_with(expected.as_str()),
                    (found, expected) => found == expected,
                };
                (&found.caller, found.node, &found.command) == (caller, *node, command) && same_failure
            })
        };
        let times: Vec<u64> = found.iter().map(|entry| entry.time_unix_ms).collect();
        assert!(times.is_sorted(), "{found:?}");
        expected.iter().all(is_there).then_some(found)
    };
    for index in 0..3 {
        eventually("the trail", async || has_all(&cluster, index).await).await;
    }

    // A caller may disconnect before the command has a result. Here the node to add accepts connections and
    // never answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let joining = v1::AddNodeRequest {
        cluster: "test".to_owned(),
        node: 4,
        address: silent.local_addr().unwrap().to_string(),
    };
    eventually("a command without a result", async || {
        let leader = cluster.leader().await;
        let mut request = Request::new(joining.clone());
        request.set_timeout(Duration::from_millis(300));
        let mut alice = connect("operator/alice", leader);
        alice.add_node(request).await.unwrap_err();
        let found = trail(&cluster, leader).await?;
        let has_left = |entry: &v1::AuditEntry| {
            let failure = entry.failure.as_deref().unwrap_or_default();
            entry.command.starts_with("AddNode node=4") && failure.starts_with("the call was cancelled")
        };
        found.iter().any(has_left).then_some(())
    })
    .await;

    // An entry dated far in the future cannot block the trail, because the leader replaces the caller's
    // timestamp with its own.
    let forged = AuditEntry {
        time: Timestamp::from_unix_ms(u64::MAX),
        number: 0,
        caller: "plain text".to_owned(),
        node: 1,
        command: "forged".to_owned(),
        failure: None,
    };
    let forged = v1::RecordCommandRequest {
        cluster: "test".to_owned(),
        entry: encode_audit_entry(&forged).into(),
    };
    let dated = eventually("the forged entry", async || {
        let leader = cluster.leader().await;
        let recorded = cluster.admin(leader).await.record_command(forged.clone()).await;
        recorded.ok()?;
        let found = trail(&cluster, leader).await?;
        let forged: Vec<_> = found.iter().filter(|entry| entry.command == "forged").collect();
        assert!(forged.len() < 2, "a retry adds no second entry: {forged:?}");
        Some(forged.first()?.time_unix_ms)
    })
    .await;
    let now = new_transaction().timestamp().unix_ms();
    assert!(dated <= now + 60_000, "{dated} {now}");

    // Callers cannot fill the trail either: a node rate-limits the refusals that it records.
    let mut stranger = connect("client/billing", 0);
    for _ in 0..50 {
        stranger.remove_node(removal.clone()).await.unwrap_err();
    }
    cluster.stop_node(0).await;
    cluster.start_node(0);
    let found = eventually("the trail after a restart", async || has_all(&cluster, 0).await).await;
    let refusals = found
        .iter()
        .filter(|entry| entry.command == "RemoveNode" && entry.node == 1);
    let minutes = begun.elapsed().as_secs() as usize / 60 + 1;
    assert!(
        refusals.count() <= 10 * minutes,
        "over ten refusals recorded per minute: {found:?}"
    );
    let callers: BTreeSet<&str> = found.iter().map(|entry| entry.caller.as_str()).collect();
    assert!(callers.contains("operator/alice"), "{callers:?}");
    assert!(!callers.contains("node/2"), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_have_the_right_date_although_cluster_time_is_far_behind() {
    const DAY: Duration = Duration::from_secs(86_400);
    // With this window the leader reads the clocks each second.
    let cluster = TestCluster::start_with(3, "[retention]\nwindow_seconds = 100\n").await;
    // The clocks are a day ahead, as after a day without a leader. Cluster time catches up slowly.
    for index in 0..3 {
        cluster.clock(index).shift(DAY.as_millis() as i64);
    }
    let tomorrow = new_transaction().timestamp().after(DAY).unix_ms();
    eventually("an entry dated tomorrow", async || {
        let leader = cluster.leader().await;
        let window = v1::SetRetentionRequest {
            window_seconds: 100,
            ..Default::default()
        };
        cluster.admin(leader).await.set_retention(window).await.ok()?;
        let found = trail(&cluster, leader).await?;
        let times: Vec<u64> = found.iter().map(|entry| entry.time_unix_ms).collect();
        assert!(times.is_sorted(), "{found:?}");
        (*times.last()? >= tomorrow).then_some(())
    })
    .await;
}

/// Sends a `Begin` as a node that forwards it for `client/leaked`. `serial` is the serial number of that
/// client's certificate.
async fn forward(
    node: &TlsConnector,
    address: &str,
    serial: &str,
) -> Result<Response<v1::BeginReply>, Status> {
    let mut request = Request::new(v1::BeginRequest {
        spare_ids: 0,
        cluster: "test".to_owned(),
    });
    let caller = "spiffe://test/client/leaked".parse().unwrap();
    let metadata = request.metadata_mut();
    metadata.insert("unanimo-forwarded", 2.into());
    metadata.insert("unanimo-caller", caller);
    metadata.insert("unanimo-caller-serial", serial.parse().unwrap());
    let mut client = CoordinatorClient::new(node.channel(address).unwrap());
    client.begin(request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_certificate_is_refused_by_all_nodes_and_its_connections_end() {
    let authority = Authority::new("authority");
    let mut cluster = TestCluster::start_with_tls(&authority).await;
    let folder = authority.folder("client/leaked");
    let leaked = TlsConnector::new(Credentials::open(&folder).unwrap(), PlainText::Refused);
    let others = authority.connector("client/leaked");
    let begin = async |connector: &TlsConnector, address: &str| {
        let request = v1::BeginRequest {
            spare_ids: 0,
            cluster: "test".to_owned(),
        };
        let mut client = CoordinatorClient::new(connector.channel(address).unwrap());
        client.begin(request).await
    };
    let addresses = [0, 1, 2].map(|index| cluster.address(index));
    let mut open = Vec::new();
    for address in &addresses {
        until_known(async || begin(&leaked, address).await).await.unwrap();
        // A stream that stays open without calls.
        let mut client = CoordinatorClient::new(leaked.channel(address).unwrap());
        let opened = until_known(async || {
            let calls = tokio_stream::pending::<v1::InitiatorCalls>();
            client.exchange(calls).await
        });
        open.push(opened.await.unwrap().into_inner());
    }
    let revocation = |folder: &Path| {
        let pem = std::fs::read(folder.join("tls.crt")).unwrap();
        v1::RevokeCertificateRequest {
            serial: Certificate::from_pem(&pem).unwrap().serial().to_owned(),
            ..Default::default()
        }
    };
    let request = revocation(&folder);
    let operator = authority.connector("operator/alice");
    until_known(async || {
        let address = &addresses[cluster.leader().await];
        let mut admin = AdminClient::new(operator.channel(address).unwrap());
        admin.revoke_certificate(request.clone()).await
    })
    .await
    .unwrap();
    for mut stream in open {
        let ended = tokio::time::timeout(TIMEOUT, stream.message()).await;
        assert!(!matches!(ended, Ok(Ok(Some(_))) | Err(_)), "{ended:?}");
    }
    // Participants register periodically, and the reply lists the revoked certificates.
    let bank = authority.connector("participant/bank-north");
    let registering = registration("bank-north", "127.0.0.1:9");
    let registered = until_known(async || {
        let mut client = CoordinatorClient::new(bank.channel(&addresses[0]).unwrap());
        client.register(registering.clone()).await
    });
    let registered = registered.await.unwrap().into_inner();
    assert_eq!(registered.revoked, [request.serial.as_str()]);
    // A follower that has not applied the revocation yet still forwards the client's calls, so the leader
    // must refuse them.
    let node = authority.connector("node/2");
    let refused = eventually("a refusal of a forwarded call", async || {
        let forwarded = forward(&node, &addresses[cluster.leader().await], &request.serial);
        forwarded.await.err().filter(definite)
    })
    .await;
    assert!(refused.message().contains("revoked"), "{refused:?}");
    cluster.stop_node(0).await;
    cluster.start_node(0);
    for address in &addresses {
        eventually("a refusal that names the reason", async || {
            let refused = begin(&leaked, address).await.err()?;
            error_chain(&refused).contains("revoked").then_some(())
        })
        .await;
        // Another certificate of the same role is not affected.
        eventually("a call with another certificate", async || {
            begin(&others, address).await.ok()
        })
        .await;
    }
    let undo = v1::RevokeCertificateRequest {
        undo: true,
        ..request
    };
    for address in &addresses {
        eventually("a call after the undo", async || {
            // The result is ignored, because the leader refuses a second undo.
            let leader = operator.channel(&addresses[cluster.leader().await]).unwrap();
            drop(AdminClient::new(leader).revoke_certificate(undo.clone()).await);
            begin(&leaked, address).await.ok()
        })
        .await;
    }

    // An operator whose certificate is revoked cannot undo the revocation, even over a connection that was
    // already open.
    let folder = authority.folder("operator/mallory");
    let mallory = TlsConnector::new(Credentials::open(&folder).unwrap(), PlainText::Refused);
    let request = revocation(&folder);
    let undo = v1::RevokeCertificateRequest {
        undo: true,
        ..request.clone()
    };
    let undone = eventually("the revocation", async || {
        let leader = &addresses[cluster.leader().await];
        let mut holder = AdminClient::new(mallory.channel(leader).unwrap());
        holder.revoke_certificate(undo.clone()).await.unwrap_err();
        let mut operator = AdminClient::new(operator.channel(leader).unwrap());
        operator.revoke_certificate(request.clone()).await.ok()?;
        Some(holder.revoke_certificate(undo.clone()).await)
    })
    .await;
    assert!(undone.is_err(), "{undone:?}");

    // The clients of a revoked node fail over to another node.
    let folder = authority.folder("node/2");
    let node = TlsConnector::new(Credentials::open(&folder).unwrap(), PlainText::Refused);
    let request = revocation(&folder);
    let undo = v1::RevokeCertificateRequest {
        undo: true,
        ..request.clone()
    };
    let refused = eventually("a call that a revoked node forwards", async || {
        let leader = &addresses[cluster.leader().await];
        let mut operator = AdminClient::new(operator.channel(leader).unwrap());
        drop(operator.revoke_certificate(undo.clone()).await);
        forward(&node, leader, "01").await.ok()?;
        operator.revoke_certificate(request.clone()).await.ok()?;
        reason_of(&forward(&node, leader, "01").await.err()?)
    })
    .await;
    assert_eq!(refused, ErrorReason::NoLeader);
}
