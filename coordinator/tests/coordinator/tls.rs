//! A cluster with TLS: the permissions of each role, including forwarded calls, and the migration from plain
//! text.

use std::path::Path;
use std::sync::Arc;

use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use unanimo_coordinator::{ClusterCondition, ClusterOperator, Config, RunError, run};
use unanimo_core::{Decision, Output, Vote};
use unanimo_harness::{Authority, Validity, eventually};
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::v1::get_outcome_reply::Known;
use unanimo_proto::{Outcome, definite, v1};
use unanimo_transport::{Connector as _, Credentials, PlainText, TcpConnector, TlsConnector, never_sent};

use crate::cluster::{
    Attempts, TestCluster, TestParticipant, new_transaction, registration, submit_request, until_known,
};
use crate::roles::check_permission_matrix;

/// Connects the caller to each node. Retries, because a handshake may time out on a busy machine.
async fn connections(cluster: &TestCluster, connector: &TlsConnector) -> [Channel; 3] {
    let channels = [0, 1, 2].map(|index| connector.channel(&cluster.address(index)).unwrap());
    for channel in &channels {
        eventually("a connection", async || {
            let mut node = AdminClient::new(channel.clone());
            let status = node.get_status(v1::GetStatusRequest::default()).await;
            (!status.is_err_and(|error| never_sent(&error))).then_some(())
        })
        .await;
    }
    channels
}

async fn submit(channel: &Channel, branches: &[(&TestParticipant, &str)]) -> Result<Decision, Status> {
    let request = submit_request(new_transaction(), branches);
    let mut client = CoordinatorClient::new(channel.clone());
    let reply = until_known(async || client.submit(request.clone()).await).await?;
    Ok(Outcome::try_from(reply.into_inner().outcome).unwrap().0)
}

async fn submit_in_plain_text(cluster: &TestCluster, index: usize, to: &TestParticipant) -> Decision {
    let channel = TcpConnector::default().channel(&cluster.address(index)).unwrap();
    submit(&channel, &[(to, "debit")]).await.unwrap()
}

/// Submits the same request under this key, with a new id. Returns the transaction bound to the idempotency
/// key.
async fn submit_with_key(channel: &Channel, key: &str, to: &TestParticipant) -> String {
    let mut client = CoordinatorClient::new(channel.clone());
    eventually("an outcome", async || {
        let request = v1::SubmitRequest {
            idempotency_key: key.to_owned(),
            ..submit_request(new_transaction(), &[(to, "debit")])
        };
        Some(client.submit(request).await.ok()?.into_inner().transaction)
    })
    .await
}

/// Returns the transactions of two keys. The first key was used in plain text, the second by `client/billing`
/// with its certificate.
async fn use_keys_while_plain_text_is_accepted(
    cluster: &TestCluster,
    billing: &Channel,
    to: &TestParticipant,
) -> [String; 2] {
    let plain = TcpConnector::default().channel(&cluster.address(0)).unwrap();
    let unowned = submit_with_key(&plain, "invoice 1", to).await;
    let owned = submit_with_key(billing, "invoice 2", to).await;
    // The processes of a client migrate to TLS one at a time.
    assert_eq!(submit_with_key(billing, "invoice 1", to).await, unowned);
    assert_eq!(submit_with_key(&plain, "invoice 2", to).await, owned);
    [unowned, owned]
}

async fn keys_belong_to_clients_and_outlive_the_change_to_tls(
    [unowned, owned]: [String; 2],
    [billing, shop]: [&Channel; 2],
    to: &TestParticipant,
) {
    for client in [billing, shop] {
        assert_eq!(submit_with_key(client, "invoice 1", to).await, unowned);
    }
    let equal = submit_with_key(shop, "invoice 2", to).await;
    assert_ne!(equal, owned);
    assert_eq!(submit_with_key(billing, "invoice 2", to).await, owned);
    assert_eq!(submit_with_key(shop, "invoice 2", to).await, equal);
}

/// Registers a participant under this name, with retries until the reply is definite.
async fn register(channel: &Channel, name: &str, address: &str) -> Result<(), Status> {
    let request = registration(name, address);
    let mut client = CoordinatorClient::new(channel.clone());
    until_known(async || client.register(request.clone()).await)
        .await
        .map(drop)
}

/// An agent has to learn that a transaction is decided, and nothing else about it.
async fn a_participant_gets_outcomes_without_keys_or_results(
    [client, participant]: [&Channel; 2],
    bank: &TestParticipant,
) {
    bank.change(|bank| bank.vote = Some(Vote::YesWith(Output::new(b"7".to_vec()))));
    let by_id = v1::GetOutcomeRequest {
        cluster: "test".to_owned(),
        transaction: submit_with_key(client, "with a result", bank).await,
        ..Default::default()
    };
    bank.change(|bank| bank.vote = Some(Vote::Yes));
    let ask = async |channel: &Channel, request: &v1::GetOutcomeRequest| {
        let mut caller = CoordinatorClient::new(channel.clone());
        until_known(async || caller.get_outcome(request.clone()).await).await
    };
    for (channel, results) in [(client, 1), (participant, 0)] {
        let known = ask(channel, &by_id).await.unwrap().into_inner().known;
        let Some(Known::Outcome(v1::Outcome {
            outcome: Some(v1::outcome::Outcome::Committed(committed)),
        })) = known
        else {
            panic!("{known:?}");
        };
        assert_eq!(committed.results.len(), results);
    }
    let by_key = v1::GetOutcomeRequest {
        transaction: String::new(),
        idempotency_key: "with a result".to_owned(),
        ..by_id
    };
    assert_forbidden(ask(participant, &by_key).await, "needs the role client");
}

fn assert_forbidden<T: std::fmt::Debug>(answer: Result<T, Status>, names: &str) {
    assert_refused(answer, Code::PermissionDenied, names);
}

fn assert_refused<T: std::fmt::Debug>(answer: Result<T, Status>, code: Code, names: &str) {
    let refused = answer.unwrap_err();
    assert_eq!(refused.code(), code, "{refused:?}");
    assert!(definite(&refused), "{refused:?}");
    assert!(refused.message().contains(names), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_enforces_roles_and_a_rolling_restart_disables_plain_text() {
    let authority = Authority::new("authority");
    let mut cluster = TestCluster::start_with_tls(&authority).await;
    let (mut banks, mut registrars) = (Vec::new(), Vec::new());
    for name in ["bank-north", "bank-south"] {
        let credentials = Credentials::open(authority.folder(&format!("participant/{name}"))).unwrap();
        let bank = TestParticipant::with_certificate(name, credentials).await;
        let connector = authority.connector(&format!("participant/{name}"));
        let channels = connections(&cluster, &connector).await;
        register(&channels[0], name, bank.address()).await.unwrap();
        banks.push(bank);
        registrars.push(channels);
    }
    let (north, south) = (&banks[0], &banks[1]);
    let limited = authority.connector("client/billing/may-use/bank-north");
    let limited = connections(&cluster, &limited).await;
    let operator = connections(&cluster, &authority.connector("operator/alice")).await;
    // One of these nodes leads, and the others forward.
    for index in 0..3 {
        assert_eq!(
            submit(&limited[index], &[(north, "debit")]).await.unwrap(),
            Decision::Commit
        );
        let both = submit(&limited[index], &[(north, "debit"), (south, "credit")]).await;
        assert_forbidden(both, "client/billing with the right to use bank-south");
        let as_bank = submit(&registrars[0][index], &[(north, "debit")]).await;
        assert_forbidden(as_bank, "needs the role client");
        let as_operator = submit(&operator[index], &[(north, "debit")]).await;
        assert_forbidden(as_operator, "needs the role client");
        let posing = register(&registrars[0][index], "bank-south", north.address()).await;
        assert_forbidden(posing, "needs the role participant/bank-south");
        let mut admin = AdminClient::new(limited[index].clone());
        let removal = v1::RemoveNodeRequest {
            cluster: "test".to_owned(),
            node: 1,
        };
        assert_forbidden(admin.remove_node(removal).await, "needs the role operator");
        // Only nodes may forward the calls of others.
        let mut forged = Request::new(submit_request(new_transaction(), &[(south, "debit")]));
        forged.metadata_mut().insert("unanimo-forwarded", 1.into());
        let other = "spiffe://test/client/other".parse().unwrap();
        forged.metadata_mut().insert("unanimo-caller", other);
        let mut client = CoordinatorClient::new(limited[index].clone());
        assert_forbidden(client.submit(forged).await, "the right to use bank-south");
    }
    for similar in ["bank", "bank-south-2"] {
        let client = authority.connector(&format!("client/billing/may-use/{similar}"));
        let client = connections(&cluster, &client).await;
        assert_forbidden(
            submit(&client[0], &[(south, "debit")]).await,
            "the right to use bank-south",
        );
    }
    check_permission_matrix(&cluster, &authority, [north, south]).await;
    assert_eq!(south.received(), []);
    a_participant_gets_outcomes_without_keys_or_results([&limited[0], &registrars[1][0]], north).await;

    assert_eq!(submit_in_plain_text(&cluster, 0, north).await, Decision::Commit);
    let keys = use_keys_while_plain_text_is_accepted(&cluster, &limited[0], north).await;
    cluster.require_tls();
    for (index, client) in limited.iter().enumerate() {
        cluster.stop_node(index).await;
        cluster.start_node(index);
        let decided = eventually("a commit during the restart", async || {
            submit(client, &[(north, "debit")]).await.ok()
        });
        assert_eq!(decided.await, Decision::Commit);
        if index == 0 {
            // Makes the restarted node the leader. It requires TLS, but the other nodes still accept
            // plain-text calls and forward them to it.
            eventually("the first node leads", async || {
                let leader = cluster.leader().await;
                let mut admin = AdminClient::new(operator[leader].clone());
                let transfer = v1::TransferLeaderRequest {
                    cluster: "test".to_owned(),
                    to: 1,
                };
                drop(admin.transfer_leader(transfer).await);
                (leader == 0).then_some(())
            })
            .await;
            for other in 1..3 {
                let decided = submit_in_plain_text(&cluster, other, north).await;
                assert_eq!(decided, Decision::Commit);
            }
        }
    }
    let shop = connections(&cluster, &authority.connector("client/shop")).await;
    keys_belong_to_clients_and_outlive_the_change_to_tls(keys, [&limited[1], &shop[1]], north).await;
    for index in 0..3 {
        let channel = TcpConnector::default().channel(&cluster.address(index)).unwrap();
        let refused = submit(&channel, &[(north, "debit")]).await;
        assert_refused(refused, Code::Unauthenticated, "accepts TLS only");
        // The node refuses the stream immediately, not at its end.
        let endless = tokio_stream::pending::<v1::InitiatorCalls>();
        let refused = CoordinatorClient::new(channel).exchange(endless).await;
        assert_refused(refused, Code::Unauthenticated, "accepts TLS only");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn participants_are_called_with_renewed_certificates_although_connections_are_open() {
    let authority = Authority::new("authority");
    let cluster = TestCluster::start_with_tls(&authority).await;
    let credentials = Credentials::open(authority.folder("participant/bank-north")).unwrap();
    let bank = TestParticipant::with_certificate("bank-north", credentials).await;
    bank.register(&cluster, 1, 1).await.unwrap();
    let client = connections(&cluster, &authority.connector("client/billing")).await;
    let commit = async || submit(&client[0], &[(&bank, "debit")]).await.unwrap();
    assert_eq!(commit().await, Decision::Commit);
    let renewed = cluster.renew_certificates(&authority);
    assert!(renewed.is_disjoint(&bank.serials()));
    eventually("a call with a new certificate", async || {
        assert_eq!(commit().await, Decision::Commit);
        (!renewed.is_disjoint(&bank.serials())).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_node_with_a_foreign_certificate_does_not_start() {
    let authority = Authority::new("authority");
    let cluster = TestCluster::stopped(1, "");
    for role in ["node/2", "operator/alice"] {
        let text = format!(
            "cluster = \"test\"\nnode = 1\nlisten = \"{0}\"\ndata = \"{1}\"\ncertificates = \"{2}\"\n[[peers]]\nnode = 1\naddress = \"{0}\"\n",
            cluster.address(0),
            cluster.data(0).display(),
            authority.folder(role).display(),
        );
        let config = Config::parse(&text, Path::new("test.toml")).unwrap();
        let error = eventually("the refusal", async || {
            let error = run(config.clone(), std::future::pending()).await.unwrap_err();
            // The address may briefly stay in use: see `listen`.
            (!matches!(error, RunError::Listen { .. })).then_some(error)
        })
        .await;
        assert!(matches!(error, RunError::OtherCertificate { .. }), "{error}");
        assert!(error.to_string().contains(role), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_takes_effect_once_although_the_roles_of_the_nodes_differ() {
    let authority = Authority::new("authority");
    let mut cluster = TestCluster::start_with_tls(&authority).await;
    let operator = authority.connector("operator/alice");
    let admins = connections(&cluster, &operator).await;
    let operator = ClusterOperator::new(Arc::new(operator), vec![cluster.address(0)]);
    let status = eventually("a status", async || operator.status().await.ok()).await;
    assert!(!status.text().contains("[[roles]]"));
    // Each node has its own name for the two certificates of billing.
    for index in 0..3 {
        let billing = format!("billing-{index}");
        let entries =
            [("east", billing.as_str()), ("west", &billing), ("shop", "shop")].map(|(uri, name)| {
                format!("[[roles]]\nuri = 'spiffe://corp/{uri}'\nrole = 'client'\nname = '{name}'\n")
            });
        cluster.configure(&entries.concat());
        cluster.stop_node(index).await;
        cluster.start_node(index);
    }
    let credentials = Credentials::open(authority.folder("participant/bank")).unwrap();
    let bank = TestParticipant::with_certificate("bank", credentials).await;
    let registrar = connections(&cluster, &authority.connector("participant/bank")).await;
    register(&registrar[0], "bank", bank.address()).await.unwrap();
    let client = async |name: &str| {
        let uri = format!("spiffe://corp/{name}");
        let folder = authority.folder_for(&uri, Validity::Always);
        let credentials =
            Credentials::open_with_names(folder, "test".parse().unwrap(), [(&*uri, "client/own")]);
        connections(
            &cluster,
            &TlsConnector::new(credentials.unwrap(), PlainText::Refused),
        )
        .await
    };
    let (east, west, shop) = (client("east").await, client("west").await, client("shop").await);

    // Under one leader both certificates have one name, at whichever node they arrive.
    let leadership = async || {
        let leader = cluster.leader().await;
        (leader, cluster.status(leader).await.epoch)
    };
    let mut attempts = Attempts::start();
    let (follower, key, paid) = loop {
        let (before, key) = (leadership().await, format!("invoice {}", new_transaction()));
        let follower = (before.0 + 1) % 3;
        let paid = submit_with_key(&east[follower], &key, &bank).await;
        for node in &east {
            assert_eq!(submit_with_key(node, &key, &bank).await, paid);
        }
        let mut of_west = Vec::new();
        for node in &west {
            of_west.push(submit_with_key(node, &key, &bank).await);
        }
        if leadership().await == before {
            assert_eq!(of_west, [paid.as_str(); 3]);
            break (follower, key, paid);
        }
        attempts.repeat("the leader has changed");
    };
    assert_ne!(submit_with_key(&shop[follower], &key, &bank).await, paid);

    // The next leader has another name for the client, whose certificate has been renewed meanwhile.
    eventually("another leader", async || {
        let current = cluster.leader().await;
        if current != follower {
            let (cluster, to) = ("test".to_owned(), follower as u64 + 1);
            let mut admin = AdminClient::new(admins[current].clone());
            drop(
                admin
                    .transfer_leader(v1::TransferLeaderRequest { cluster, to })
                    .await,
            );
        }
        (current == follower).then_some(())
    })
    .await;
    for node in &client("east").await {
        assert_eq!(submit_with_key(node, &key, &bank).await, paid);
    }
    eventually("a status that names the difference", async || {
        let status = operator.status().await.ok()?;
        let is_named = status
            .text()
            .contains("[[roles]] differ between node 1 and node 2 and node 3");
        (is_named && status.condition() == ClusterCondition::Degraded).then_some(())
    })
    .await;
}
