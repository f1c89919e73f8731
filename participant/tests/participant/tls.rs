//! A participant with a certificate: it registers over TLS, and takes messages from nodes only.

use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::ServiceExt as _;
use unanimo_core::{ParticipantId, TransactionId};
use unanimo_harness::{Authority, Log, TestMetrics, Validity, is_closed_within, once, wait_until};
use unanimo_participant::{Credentials, Participant, StartError, StopReason};
use unanimo_proto::v1::ParticipantCalls;
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_proto::{ErrorReason, definite, describe};
use unanimo_transport::certificate::Certificate;
use unanimo_transport::{Connector, PlainText, TcpConnector, TlsConnector, never_sent};

use crate::support::{FakeCoordinator, Peer, Recorder, World, transaction};

/// Whether the TLS handshake timed out, as may happen on a busy machine.
fn is_handshake_timeout(error: &Status) -> bool {
    describe(error).contains("TLS handshake timed out after")
}

fn client(connector: &dyn Connector, address: &str) -> ParticipantClient<Channel> {
    let name: ParticipantId = "stock".parse().unwrap();
    ParticipantClient::new(connector.participant_channel(&name, address).unwrap())
}

/// Retries a call after handshake timeouts, and returns its result.
async fn call<A>(call: impl AsyncFn() -> Result<A, Status>) -> Result<(), Status> {
    let answered = async {
        loop {
            match call().await {
                Err(error) if is_handshake_timeout(&error) => {}
                answered => return answered.map(drop),
            }
        }
    };
    timeout(Duration::from_secs(60), answered).await.unwrap()
}

/// Sends a Prepare, and discards the vote.
async fn prepare(connector: &dyn Connector, address: &str, transaction: TransactionId) -> Result<(), Status> {
    let message = Peer::message(transaction, Some("yes")).to_wire(&"test".parse().unwrap());
    let client = client(connector, address);
    call(async || client.clone().prepare(message.clone()).await).await
}

/// Serves the participant until the test ends, and returns its address.
async fn serve(participant: &Participant) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let served = participant.clone();
    tokio::spawn(async move { served.serve(listener, std::future::pending()).await });
    address
}

#[tokio::test]
async fn messages_are_accepted_from_nodes_only() {
    let metrics = TestMetrics::start("unanimo_participant_");
    let authority = Authority::new("authority");
    let node = Credentials::open(authority.folder("node/1")).unwrap();
    let world = World::with(FakeCoordinator::start_with(Some(node)));
    let credentials = Credentials::open(authority.folder("participant/stock")).unwrap();
    let options = world.options().with_credentials(credentials);
    let participant = world.try_start(options).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let address = serve(&participant).await;
    let plain = address.clone();
    let idle = tokio::task::spawn_blocking(move || is_closed_within(Duration::from_secs(60), &plain));

    // The participant's own role is accepted too, because its processes forward a node's messages to each
    // other.
    for (index, role) in ["node/2", "participant/stock"].into_iter().enumerate() {
        let sent = prepare(
            &authority.connector(role),
            &address,
            transaction(index as u128 + 1),
        )
        .await;
        sent.unwrap();
    }
    metrics.counter_deltas();
    let connectors =
        ["participant/other", "client/billing", "operator/alice"].map(|role| authority.connector(role));
    let plain = TcpConnector::default();
    let unauthorized = connectors.iter().map(|connector| connector as &dyn Connector);
    for (connector, reason) in unauthorized
        .map(|connector| (connector, "needs the role node"))
        .chain([(&plain as &dyn Connector, "with TLS only")])
    {
        let refused = prepare(connector, &address, transaction(9)).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
        assert!(
            definite(&refused) && refused.message().contains(reason),
            "{refused:?}"
        );
    }
    assert_eq!(participant.statistics().in_flight, 2);
    let roles = ["client", "none", "operator", "participant"];
    let expected = roles.map(|role| format!("forbidden_total{{role={role}}}"));
    assert_eq!(
        metrics.counter_deltas(),
        once(&expected.each_ref().map(String::as_str))
    );
    assert!(idle.await.unwrap(), "the idle connection was not closed");
}

#[tokio::test]
async fn processes_of_one_participant_cannot_send_each_other_a_commit() {
    let authority = Authority::new("authority");
    let node = Credentials::open(authority.folder("node/1")).unwrap();
    let world = World::with(FakeCoordinator::start_with(Some(node)));
    let credentials = Credentials::open(authority.folder("participant/stock")).unwrap();
    let options = world.options().with_credentials(credentials);
    let participant = world.try_start(options).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let address = serve(&participant).await;

    let (process, tx) = (authority.connector("participant/stock"), transaction(1));
    prepare(&process, &address, tx).await.unwrap();
    let client = client(&process, &address);
    let committed = call(async || client.clone().commit(Peer::commit_request(tx)).await).await;
    let described = call(async || client.clone().get_branch(Peer::branch_request(tx)).await).await;
    described.unwrap();
    let calls = tokio_stream::pending::<ParticipantCalls>;
    let exchanged = call(async || client.clone().exchange(calls()).await).await;
    for refused in [committed, exchanged] {
        let refused = refused.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied, "{refused:?}");
    }
    let aborted = call(async || client.clone().abort(Peer::abort_request(tx)).await).await;
    aborted.unwrap();
}

#[tokio::test]
async fn unauthorized_calls_are_refused_before_decoding() {
    let authority = Authority::new("authority");
    let node = Credentials::open(authority.folder("node/1")).unwrap();
    let world = World::with(FakeCoordinator::start_with(Some(node)));
    let credentials = Credentials::open(authority.folder("participant/stock")).unwrap();
    let options = world.options().with_credentials(credentials);
    let participant = world.try_start(options).await.unwrap();
    let address = serve(&participant).await;
    let (plain, client) = (TcpConnector::default(), authority.connector("client/billing"));
    for connector in [&plain as &dyn Connector, &client] {
        let name: ParticipantId = "stock".parse().unwrap();
        let channel = connector.participant_channel(&name, &address).unwrap();
        // Redirects a stream that never sends a message to the Prepare method, so the server has nothing to
        // decode.
        let prepare = tower::service_fn(move |mut request: http::Request<Body>| {
            *request.uri_mut() = http::Uri::from_static("/unanimo.v1.Participant/Prepare");
            channel.clone().oneshot(request)
        });
        let mut endless = ParticipantClient::new(prepare);
        let refused = async {
            loop {
                let exchange = endless.exchange(tokio_stream::pending::<ParticipantCalls>());
                let refused = exchange.await.unwrap_err();
                if !is_handshake_timeout(&refused) {
                    return refused;
                }
            }
        };
        let refused = timeout(Duration::from_secs(60), refused).await.unwrap();
        assert_eq!(refused.code(), Code::PermissionDenied);
    }
}

#[tokio::test]
async fn the_metrics_show_when_the_certificate_expires_and_that_changed_files_are_unusable() {
    let metrics = TestMetrics::start("unanimo_participant_");
    let authority = Authority::new("authority");
    let node = Credentials::open(authority.folder("node/1")).unwrap();
    let world = World::with(FakeCoordinator::start_with(Some(node)));
    let hour = Duration::from_secs(3600);
    let folder = authority.folder_for("spiffe://test/participant/stock", Validity::For(hour));
    let options = world.options();
    let options = options.with_credentials(Credentials::open(&folder).unwrap());
    let _participant = world.try_start(options).await.unwrap();
    wait_until("the expiry", async || {
        let gauges = metrics.gauges();
        let remaining = gauges.get("certificate_remaining_seconds{}");
        remaining.is_some_and(|seconds| (1.0..=3600.0).contains(seconds))
    })
    .await;
    std::fs::write(folder.join("tls.key"), "no key").unwrap();
    let reported = async {
        while !metrics
            .counter_deltas()
            .contains_key("certificate_reloads_failed_total{}")
        {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(60), reported).await.unwrap();
}

#[tokio::test]
async fn a_running_participant_learns_of_revoked_certificates() {
    let authority = Authority::new("authority");
    let node = Credentials::open(authority.folder("node/1")).unwrap();
    let world = World::with(FakeCoordinator::start_with(Some(node)));
    let mut options = world.options();
    // The participant registers again after 30 times the maximum backoff.
    options.retry_pause_max = Duration::from_millis(10);
    let credentials = Credentials::open(authority.folder("participant/stock")).unwrap();
    let options = options.with_credentials(credentials);
    let participant = world.try_start(options).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let address = serve(&participant).await;

    let folder = authority.folder("node/2");
    let leaked = TlsConnector::new(Credentials::open(&folder).unwrap(), PlainText::Refused);
    prepare(&leaked, &address, transaction(1)).await.unwrap();
    let certificate = std::fs::read(folder.join("tls.crt")).unwrap();
    let certificate = Certificate::from_pem(&certificate).unwrap();
    world.coordinator.revoke(certificate.serial());
    let refused = async {
        loop {
            match prepare(&leaked, &address, transaction(1)).await {
                Err(error) if never_sent(&error) && describe(&error).contains("has revoked it") => return,
                _ => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(Duration::from_secs(60), refused).await.unwrap();
    let other = authority.connector("node/2");
    prepare(&other, &address, transaction(1)).await.unwrap();
}

#[tokio::test]
async fn a_running_participant_stops_once_all_nodes_refuse_plain_text() {
    let world = World::new();
    let mut options = world.options();
    options.retry_pause_max = Duration::from_millis(10);
    let (participant, _) = world.start_with(options).await;
    world.coordinator.require_tls();
    let stopped = timeout(Duration::from_secs(60), participant.stopped()).await;
    assert!(
        matches!(&stopped, Ok(StopReason::Refused { message }) if message == "TLS only"),
        "{stopped:?}"
    );
}

#[tokio::test]
async fn a_participant_in_plain_text_fails_over_to_nodes_that_accept_it() {
    let log = Log::of_thread();
    let (world, strict) = (World::new(), FakeCoordinator::start());
    strict.require_tls();
    // Refuses the registration, so that the participant calls both nodes several times.
    world.coordinator.refuse_registration(Some(ErrorReason::NoLeader));
    let mut options = world.options();
    options.coordinators.insert(0, strict.address.clone());
    let participant = world.try_start(options).await.unwrap();
    let has_been_called = || strict.registrations().len() > 2 && world.coordinator.registrations().len() > 2;
    wait_until("calls of both nodes", async || has_been_called()).await;
    world.coordinator.refuse_registration(None);
    wait_until("registered", async || participant.statistics().registered).await;
    assert_eq!(log.count(&["TLS or certificate mismatch"]), 1);
}

#[tokio::test]
async fn plain_text_beyond_loopback_has_to_be_allowed() {
    let (world, folder) = (World::new(), tempfile::tempdir().unwrap());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (own, node) = (
        listener.local_addr().unwrap().to_string(),
        &world.coordinator.address,
    );
    // `127.1` reaches the test's own servers, but the check reads only the text and treats it as another
    // machine.
    let at = |address: &str, host| address.replace("127.0.0.1", host);
    let mut options = world.options();
    options.data = Some(folder.path().join("data"));
    for (address, node) in [
        (at(&own, "0.0.0.0"), node.clone()),
        (at(&own, "127.1"), node.clone()),
        (own.clone(), at(node, "127.1")),
    ] {
        (options.address, options.coordinators) = (address, vec![node]);
        let refused = Participant::start(options.clone(), Recorder::new())
            .await
            .err()
            .unwrap();
        assert!(matches!(refused, StartError::PlainText { .. }), "{refused}");
        assert!(refused.to_string().contains("allow_plain_text"), "{refused}");
        assert!(!folder.path().join("data").exists());
    }
    options.allow_plain_text = true;
    let participant = Participant::start(options, Recorder::new()).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    participant.shutdown().await;
}

#[tokio::test]
async fn a_participant_on_loopback_refuses_plain_text_from_other_machines() {
    for (from, is_allowed, is_refused) in [
        ("192.0.2.1:1", false, true),
        ("192.0.2.1:1", true, false),
        ("[::ffff:127.0.0.1]:1", false, false),
    ] {
        let world = World::new();
        let mut options = world.options();
        options.allow_plain_text = is_allowed;
        let participant = world.try_start(options).await.unwrap();
        let mut request = tonic::Request::new(unanimo_proto::v1::CommitRequest::default());
        request
            .extensions_mut()
            .insert(tonic::transport::server::TcpConnectInfo {
                local_addr: None,
                remote_addr: Some(from.parse().unwrap()),
            });
        // An empty message is refused in any case.
        let error = ParticipantClient::new(participant.service())
            .commit(request)
            .await
            .unwrap_err();
        assert_eq!(
            error.message().contains("allow_plain_text"),
            is_refused,
            "{error}"
        );
    }
}

#[tokio::test]
async fn a_data_folder_that_only_a_shell_understands_is_refused() {
    let (world, folder) = (World::new(), tempfile::tempdir().unwrap());
    let mut options = world.options();
    options.data = Some(folder.path().join("$HOME"));
    let refused = Participant::start(options, Recorder::new()).await.err().unwrap();
    assert!(matches!(refused, StartError::UnexpandedPath(_)), "{refused}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn certificates_of_another_authority_have_the_roles_that_the_options_name() {
    let authority = Authority::new("shop");
    let open = |name: &str| {
        let folder = authority.folder_for(&format!("spiffe://corp/{name}"), Validity::Always);
        let names = [
            ("spiffe://corp/unanimo-1", "node/1"),
            ("spiffe://corp/stock", "participant/stock"),
        ];
        Credentials::open_with_names(folder, "test".parse().unwrap(), names)
    };
    let world = World::with(FakeCoordinator::start_with(Some(open("unanimo-1").unwrap())));
    let options = world.options().with_credentials(open("stock").unwrap());
    let participant = world.try_start(options).await.unwrap();
    wait_until("registered", async || participant.statistics().registered).await;
    let address = serve(&participant).await;
    let node = TlsConnector::new(open("unanimo-1").unwrap(), PlainText::Refused);
    prepare(&node, &address, transaction(1)).await.unwrap();
    // A name without a role.
    let refused = open("other").unwrap_err().to_string();
    assert!(refused.contains("lists no role for it"), "{refused}");
}

#[tokio::test]
async fn the_certificate_of_another_participant_is_refused() {
    let authority = Authority::new("authority");
    let world = World::new();
    let credentials = Credentials::open(authority.folder("participant/other")).unwrap();
    let options = world.options().with_credentials(credentials);
    let refused = world.try_start(options).await.map(drop).unwrap_err();
    assert!(
        matches!(refused, StartError::OtherCertificate { .. }),
        "{refused}"
    );
}
