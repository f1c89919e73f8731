//! Connections with TLS, on real sockets: which peers are admitted, the errors that the others get, and
//! certificate reloads.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::fs;
use std::future::{Ready, ready};
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use futures::StreamExt as _;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, HandshakeKind, NamedGroup, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Server};
use tonic::{Code, Status};
use unanimo_core::ParticipantId;
use unanimo_harness::{Authority, Validity, wait_until};
use unanimo_proto::describe;
use unanimo_proto::v1::GetOutcomeRequest;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_transport::certificate::Certificate;
use unanimo_transport::{
    Acceptor, Connector, Credentials, Keepalive, Peer, PlainText, TcpConnector, TlsConnector, never_sent,
    refused_connections,
};

use crate::serving::{HOST, LONG_KEEPALIVE, OTHER_HOST, connect_from, is_served};

/// Timeout of every wait, after which the test fails.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a certificate authority. Also installs a crypto provider, because this crate has none without its
/// `tls` feature.
#[allow(deprecated, reason = "the provider that the `tls` feature uses")]
fn authority(name: &str) -> Authority {
    let _ = rustls::crypto::ring::default_provider().install_default();
    Authority::new(name)
}

/// Answers each call with an error that names its caller.
#[derive(Clone)]
struct CallerEcho;

impl tonic::server::NamedService for CallerEcho {
    const NAME: &'static str = "unanimo.v1.Coordinator";
}

impl<B> tower::Service<http::Request<B>> for CallerEcho {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let peer = Peer::of(request.extensions()).unwrap();
        assert!(peer.remote_addr().unwrap().ip().is_loopback());
        let caller = peer
            .principal()
            .map_or("plain text".to_owned(), ToString::to_string);
        ready(Ok(Status::already_exists(caller).into_http()))
    }
}

/// Starts a server that uses the certificates in `folder`, or plain text if `folder` is `None`.
async fn serve(folder: Option<&Path>) -> (String, Option<Credentials>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let credentials = folder.map(|folder| Credentials::open(folder).unwrap());
    let incoming = Acceptor::new(listener).incoming_with(credentials.clone());
    let server = Keepalive::default().server().add_service(CallerEcho);
    tokio::spawn(server.serve_with_incoming(incoming));
    (address, credentials)
}

fn connector(folder: &Path, plain_text: PlainText) -> TlsConnector {
    TlsConnector::new(Credentials::open(folder).unwrap(), plain_text)
}

fn channel(folder: &Path, address: &str) -> Channel {
    connector(folder, PlainText::Refused).channel(address).unwrap()
}

async fn call(channel: &Channel) -> Status {
    let mut client = CoordinatorClient::new(channel.clone());
    let called = async {
        loop {
            let called = client.get_outcome(GetOutcomeRequest::default());
            let answer = called.await.unwrap_err();
            // On a busy machine a handshake may take longer than its timeout.
            if !describe(&answer).contains("TLS handshake timed out after") {
                return answer;
            }
        }
    };
    timeout(TIMEOUT, called).await.unwrap()
}

/// The principal of the caller, as the server sees it.
async fn caller(channel: &Channel) -> String {
    let answer = call(channel).await;
    assert!(answer.code() == Code::AlreadyExists, "{}", describe(&answer));
    answer.message().to_owned()
}

#[tokio::test]
async fn one_port_accepts_tls_and_plain_text() {
    let authority = authority("authority");
    let node = authority.folder("node/1");
    let (address, _) = serve(Some(&node)).await;
    for role in [
        "participant/bank-north",
        "client/billing/may-use/bank-north",
        "node/2",
    ] {
        let channel = authority.connector(role).channel(&address).unwrap();
        assert_eq!(caller(&channel).await, format!("spiffe://test/{role}"));
    }
    let plain = TcpConnector::default().channel(&address).unwrap();
    assert_eq!(caller(&plain).await, "plain text");
}

#[tokio::test]
async fn a_refused_handshake_is_a_definite_error_with_a_reason() {
    // All authorities of one cluster have the same name.
    let [authority, same_name, other] = ["authority", "authority", "other authority"].map(authority);
    let good = authority.folder("node/1");
    let (address, _) = serve(Some(&good)).await;
    // The untrusted peer trusts the server's authority, so that the refusal comes from the end with the valid
    // certificate.
    let untrusted_peer = |issuer: &Authority| {
        let folder = issuer.folder("node/2");
        fs::write(folder.join("ca.crt"), authority.pem()).unwrap();
        let refusal = Credentials::open(&folder).unwrap().refusal().unwrap();
        assert!(refusal.contains("no authority in ca.crt"), "{refusal}");
        (
            folder,
            "does not trust its authority",
            "authority of the peer's certificate is not trusted",
        )
    };
    let node = |valid| authority.folder_for("spiffe://test/node/2", valid);
    for (folder, as_client, as_server) in [
        untrusted_peer(&same_name),
        untrusted_peer(&other),
        (
            node(Validity::InThePast),
            "expired or not yet valid",
            "peer's certificate has expired",
        ),
        (
            node(Validity::InTheFuture),
            "expired or not yet valid",
            "is not valid yet",
        ),
    ] {
        let refused = call(&channel(&folder, &address)).await;
        assert!(never_sent(&refused), "{refused:?}");
        assert!(describe(&refused).contains(as_client), "{}", describe(&refused));
        let (refusing, _) = serve(Some(&folder)).await;
        let refused = call(&channel(&good, &refusing)).await;
        assert!(never_sent(&refused), "{refused:?}");
        assert!(describe(&refused).contains(as_server), "{}", describe(&refused));
    }
}

#[tokio::test]
async fn a_server_with_another_role_gets_no_call() {
    let authority = authority("authority");
    let (node, bank) = (
        authority.folder("node/1"),
        authority.folder("participant/bank-north"),
    );
    let (address, _) = serve(Some(&bank)).await;
    let connector = connector(&node, PlainText::Allowed);
    let to = |name| {
        let name = ParticipantId::new(name).unwrap();
        connector.participant_channel(&name, &address).unwrap()
    };
    assert_eq!(caller(&to("bank-north")).await, "spiffe://test/node/1");
    for wrong in [to("bank-south"), connector.channel(&address).unwrap()] {
        let refused = call(&wrong).await;
        assert!(never_sent(&refused), "{refused:?}");
        assert!(
            describe(&refused).contains("participant/bank-north"),
            "{}",
            describe(&refused)
        );
    }
}

#[tokio::test]
async fn a_server_that_also_accepts_http_1_is_reachable() {
    let authority = authority("authority");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let credentials = Credentials::open(authority.folder("participant/bank-north")).unwrap();
    let incoming = Acceptor::new(listener).incoming_with(Some(credentials));
    let server = Server::builder().accept_http1(true).add_service(CallerEcho);
    tokio::spawn(server.serve_with_incoming(incoming));
    let name = ParticipantId::new("bank-north").unwrap();
    let node = authority.connector("node/1");
    let channel = node.participant_channel(&name, &address).unwrap();
    assert_eq!(caller(&channel).await, "spiffe://test/node/1");
}

/// Connects with rustls directly, and presents the client certificate in `folder`, if any.
#[allow(deprecated, reason = "the provider that the library uses")]
async fn connect(authority: &Authority, address: &str, folder: Option<&Path>) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(authority.pem().as_bytes()).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let config = match folder {
        None => config.with_no_client_auth(),
        Some(folder) => {
            let chain = CertificateDer::pem_file_iter(folder.join("tls.crt")).unwrap();
            let chain = chain.map(Result::unwrap).collect();
            let key = PrivateKeyDer::from_pem_file(folder.join("tls.key")).unwrap();
            config.with_client_auth_cert(chain, key).unwrap()
        }
    };
    let stream = TcpStream::connect(address).await.unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let name = "localhost".try_into().unwrap();
    connector.connect(name, stream).await.unwrap()
}

/// Even a server that prefers P-384 accepts the client's only key share (X25519), so the handshake needs no
/// second round trip.
#[tokio::test]
#[allow(deprecated, reason = "the provider that the library uses")]
async fn a_client_offers_only_fast_key_exchanges() {
    let authority = authority("authority");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let folder = authority.folder("node/1");
    let certificate = CertificateDer::from_pem_file(folder.join("tls.crt")).unwrap();
    let key = PrivateKeyDer::from_pem_file(folder.join("tls.key")).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .unwrap();
    let channel = channel(&authority.folder("client/billing"), &address);
    tokio::spawn(async move { call(&channel).await });
    let (stream, _) = timeout(TIMEOUT, listener.accept()).await.unwrap().unwrap();
    let accepted = tokio_rustls::TlsAcceptor::from(Arc::new(config)).accept(stream);
    let stream = timeout(TIMEOUT, accepted).await.unwrap().unwrap();
    let connection = stream.get_ref().1;
    let group = connection.negotiated_key_exchange_group().unwrap();
    assert_eq!(group.name(), NamedGroup::X25519);
    assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
}

#[tokio::test]
async fn a_missing_client_certificate_gets_an_alert() {
    let authority = authority("authority");
    let node = authority.folder("node/1");
    let (address, credentials) = serve(Some(&node)).await;
    let mut stream = connect(&authority, &address, None).await;
    let error = timeout(TIMEOUT, stream.read_u8()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("CertificateRequired"), "{error}");
    let credentials = credentials.unwrap();
    wait_until("the refusal is counted", async || {
        credentials.refused_peers() == 1
    })
    .await;
}

#[tokio::test]
async fn plain_text_is_a_fallback_only_until_the_server_speaks_tls() {
    let authority = authority("authority");
    let (node, client) = (authority.folder("node/1"), authority.folder("client/billing"));
    let (plain, _) = serve(None).await;
    let refused = call(&channel(&client, &plain)).await;
    assert!(never_sent(&refused), "{refused:?}");
    assert!(
        describe(&refused).contains("speaks plain text"),
        "{}",
        describe(&refused)
    );
    let connector = connector(&client, PlainText::Allowed);
    assert_eq!(caller(&connector.channel(&plain).unwrap()).await, "plain text");

    // Serves one port first with TLS, then without it. The port stays bound, so that no other test can take
    // it in between.
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    port.set_nonblocking(true).unwrap();
    let acceptor = || Acceptor::new(TcpListener::from_std(port.try_clone().unwrap()).unwrap());
    let address = port.local_addr().unwrap().to_string();
    let credentials = Credentials::open(&node).unwrap();
    let incoming = acceptor().incoming_with(Some(credentials));
    let server = Keepalive::default().server().add_service(CallerEcho);
    let server = tokio::spawn(server.serve_with_incoming(incoming));
    assert_eq!(
        caller(&connector.channel(&address).unwrap()).await,
        "spiffe://test/client/billing"
    );
    server.abort();
    let _ = server.await;
    let server = Keepalive::default().server().add_service(CallerEcho);
    tokio::spawn(server.serve_with_incoming(acceptor().incoming()));
    let refused = call(&connector.channel(&address).unwrap()).await;
    assert!(
        describe(&refused).contains("speaks plain text"),
        "{}",
        describe(&refused)
    );
}

#[tokio::test]
async fn the_error_for_a_plain_text_participant_names_the_remedy() {
    let authority = authority("authority");
    let node = authority.folder("node/1");
    let (plain, _) = serve(None).await;
    let name = ParticipantId::new("bank-north").unwrap();
    let channel = |plain_text| {
        let connector = connector(&node, plain_text);
        connector.participant_channel(&name, &plain).unwrap()
    };
    let refused = call(&channel(PlainText::Refused)).await;
    assert!(never_sent(&refused), "{refused:?}");
    assert!(
        describe(&refused).contains("`Participant::incoming`"),
        "{}",
        describe(&refused)
    );
    assert_eq!(caller(&channel(PlainText::Allowed)).await, "plain text");
}

#[tokio::test]
async fn a_full_server_has_reserved_slots_for_nodes() {
    let authority = authority("authority");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let credentials = Credentials::open(authority.folder("node/1")).unwrap();
    let incoming = Acceptor::with_limit(listener, 16).incoming_with(Some(credentials));
    let server = LONG_KEEPALIVE.server().add_service(CallerEcho);
    tokio::spawn(server.serve_with_incoming(incoming));
    let mut open = Vec::new();
    for number in 0..14 {
        let host = if number % 2 == 0 { HOST } else { OTHER_HOST };
        let mut stream = connect_from(host, address).await;
        assert!(is_served(&mut stream).await, "{number}");
        open.push(stream);
    }
    let channel = |role| {
        let connector = authority.connector(role);
        connector.channel(&address.to_string()).unwrap()
    };
    let counted = refused_connections();
    let refused = call(&channel("client/billing")).await;
    assert!(never_sent(&refused), "{refused:?}");
    assert!(refused_connections() > counted);
    assert_eq!(caller(&channel("node/2")).await, "spiffe://test/node/2");
}

/// Waits until the condition holds.
/// Replaces the folder behind a link atomically, as Kubernetes does.
fn switch(link: &Path, folder: &Path) {
    let next = link.with_extension("next");
    symlink(folder, &next).unwrap();
    fs::rename(next, link).unwrap();
}

#[tokio::test]
async fn certificates_rotate_with_open_connections() {
    let (first, second) = (authority("first"), authority("second"));
    let (node, client) = (first.folder("node/1"), first.folder("client/a"));
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("certificates");
    switch(&link, &node);
    let (address, credentials) = serve(Some(&link)).await;
    let credentials = credentials.unwrap();
    let open = channel(&client, &address);
    assert_eq!(caller(&open).await, "spiffe://test/client/a");

    // A reload of broken files fails, and the server keeps its current certificate.
    let broken = first.folder("node/9");
    fs::write(broken.join("tls.key"), "no key").unwrap();
    switch(&link, &broken);
    wait_until("the reload has failed", async || {
        credentials.failed_reloads() == 1
    })
    .await;
    assert_eq!(
        caller(&channel(&client, &address)).await,
        "spiffe://test/client/a"
    );

    // Both authorities are trusted, and the node has a certificate of the second one.
    let both = second.folder("node/1");
    fs::write(both.join("ca.crt"), first.pem() + &second.pem()).unwrap();
    switch(&link, &both);
    let newer = second.folder("client/b");
    wait_until("the new authority is trusted", async || {
        call(&channel(&newer, &address)).await.code() == Code::AlreadyExists
    })
    .await;
    assert_eq!(caller(&open).await, "spiffe://test/client/a");
    assert_eq!(caller(&channel(&newer, &address)).await, "spiffe://test/client/b");

    // A client of the first authority loses its open connection when that authority is removed.
    let last = second.folder("node/1");
    switch(&link, &last);
    wait_until("the open connection is refused", async || {
        never_sent(&call(&open).await)
    })
    .await;
    assert_eq!(caller(&channel(&newer, &address)).await, "spiffe://test/client/b");
}

#[tokio::test]
async fn a_reload_refuses_certificates_that_do_not_fit_the_process() {
    let (authority, other) = (authority("authority"), authority("other authority"));
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("certificates");
    switch(&link, &authority.folder("node/1"));
    let (address, credentials) = serve(Some(&link)).await;
    let credentials = credentials.unwrap();
    let untrusted = other.folder("node/1");
    fs::write(untrusted.join("ca.crt"), authority.pem()).unwrap();
    let unsuitable = [
        authority.folder("node/2"),
        authority.folder_for("spiffe://shop/node/1", Validity::Always),
        authority.folder_for("spiffe://test/node/1", Validity::InThePast),
        untrusted,
        authority.folder_of_client("spiffe://test/node/1"),
    ];
    for (refused, folder) in (1..).zip(unsuitable) {
        switch(&link, &folder);
        wait_until("the reload has failed", async || {
            credentials.failed_reloads() == refused
        })
        .await;
        assert_eq!(credentials.principal().to_string(), "spiffe://test/node/1");
        let client = authority.folder("client/a");
        assert_eq!(
            caller(&channel(&client, &address)).await,
            "spiffe://test/client/a"
        );
    }
}

#[tokio::test]
async fn a_postdated_certificate_is_loaded_once_it_is_valid() {
    let authority = authority("authority");
    let directory = tempfile::tempdir().unwrap();
    let link = directory.path().join("certificates");
    switch(&link, &authority.folder("node/1"));
    let credentials = Credentials::open(&link).unwrap();
    let mut later = Duration::from_secs(3);
    loop {
        let (reloads, refused) = (credentials.reloads(), credentials.failed_reloads());
        switch(
            &link,
            &authority.folder_for("spiffe://test/node/1", Validity::After(later)),
        );
        wait_until("the certificates are reloaded", async || {
            credentials.reloads() > reloads
        })
        .await;
        // The failed reload is retried, and reported once.
        match credentials.failed_reloads() - refused {
            // Retries with a longer delay: on a slow machine the certificate may become valid before it is
            // read.
            0 => later *= 2,
            reported => return assert_eq!(reported, 1),
        }
    }
}

/// The parameters of an authority's certificate that expires at the start of `last_year`.
fn ca(name: &str, last_year: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(last_year, 1, 1);
    params
}

#[test]
fn a_chain_expires_with_the_first_certificate_that_peers_need() {
    let authority = authority("authority");
    let key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(ca("root", 4000), key()).unwrap();
    let needed = CertifiedIssuer::signed_by(ca("needed", 3000), key(), &root).unwrap();
    let unneeded = [2001, 2900].map(|last_year| {
        let issuer = CertifiedIssuer::signed_by(ca("unneeded", last_year), key(), &root);
        issuer.unwrap().pem()
    });
    let mut params = CertificateParams::default();
    let uri = "spiffe://test/client/billing".try_into().unwrap();
    params.subject_alt_names.push(SanType::URI(uri));
    let own_key = key();
    let own = params.signed_by(&own_key, &needed).unwrap();
    let folder = authority.folder("client/billing");
    fs::write(folder.join("ca.crt"), root.pem()).unwrap();
    fs::write(
        folder.join("tls.crt"),
        own.pem() + &needed.pem() + &unneeded.concat(),
    )
    .unwrap();
    fs::write(folder.join("tls.key"), own_key.serialize_pem()).unwrap();
    let credentials = Credentials::open(&folder).unwrap();
    assert_eq!(credentials.refusal(), None);
    let needed = Certificate::from_pem(needed.pem().as_bytes()).unwrap();
    assert_eq!(credentials.expires(), needed.expires());
}

#[tokio::test]
async fn a_connection_ends_when_the_certificate_of_its_peer_expires() {
    let authority = authority("authority");
    let (address, _) = serve(Some(&authority.folder("node/1"))).await;
    let mut valid = Duration::from_secs(2);
    let open = loop {
        let client = authority.folder_for("spiffe://test/client/a", Validity::For(valid));
        let channel = channel(&client, &address);
        if call(&channel).await.code() == Code::AlreadyExists {
            break channel;
        }
        // Retries, because on a slow machine the certificate may expire before the handshake.
        valid *= 2;
    };
    wait_until("the open connection is refused", async || {
        never_sent(&call(&open).await)
    })
    .await;
}

#[tokio::test]
async fn a_connection_ends_when_a_needed_intermediate_certificate_expires() {
    let authority = authority("authority");
    let key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(ca("root", 4000), key()).unwrap();
    let unneeded = CertifiedIssuer::signed_by(ca("unneeded", 2001), key(), &root).unwrap();
    let (node, folder) = (authority.folder("node/1"), authority.folder("client/a"));
    fs::write(node.join("ca.crt"), authority.pem() + &root.pem()).unwrap();
    let (mut own, own_key) = (CertificateParams::default(), key());
    let uri = "spiffe://test/client/a".try_into().unwrap();
    own.subject_alt_names.push(SanType::URI(uri));
    fs::write(folder.join("tls.key"), own_key.serialize_pem()).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let credentials = Credentials::open(node).unwrap();
    let incoming = Acceptor::new(listener).incoming_with(Some(credentials.clone()));
    let mut incoming = std::pin::pin!(incoming);
    for seconds in [2, 8, 32] {
        let expires = SystemTime::now() + Duration::from_secs(seconds);
        let mut needed = ca("needed", 1970);
        needed.not_after += expires.duration_since(SystemTime::UNIX_EPOCH).unwrap();
        let needed = CertifiedIssuer::signed_by(needed, key(), &root).unwrap();
        let chain = own.signed_by(&own_key, &needed).unwrap().pem() + &needed.pem() + &unneeded.pem();
        fs::write(folder.join("tls.crt"), chain).unwrap();
        let refused = async { connect(&authority, &address, Some(&folder)).await.read_u8().await };
        let mut refused = std::pin::pin!(refused);
        let mut connection = tokio::select! {
            accepted = incoming.next() => accepted.unwrap().unwrap(),
            // Retries, because on a slow machine the certificate may expire before the handshake.
            _ = &mut refused => continue,
        };
        let mut endless = tokio::io::repeat(0);
        let ended = timeout(TIMEOUT, tokio::io::copy(&mut endless, &mut connection)).await;
        assert_eq!(ended.unwrap().unwrap_err().kind(), ErrorKind::PermissionDenied);
        assert!(SystemTime::now() >= expires, "the connection ended early");
        return;
    }
    panic!("the chain was never accepted");
}

#[tokio::test]
async fn a_revoked_peer_that_reads_nothing_loses_its_connection() {
    let authority = authority("authority");
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let credentials = Credentials::open(authority.folder("node/1")).unwrap();
    let incoming = Acceptor::new(listener).incoming_with(Some(credentials.clone()));
    let mut incoming = std::pin::pin!(incoming);
    let folder = authority.folder("client/a");
    let client = connect(&authority, &address, Some(&folder));
    let (_client, accepted) = tokio::join!(client, incoming.next());
    let mut connection = accepted.unwrap().unwrap();
    let certificate = Certificate::from_pem(&fs::read(folder.join("tls.crt")).unwrap()).unwrap();
    credentials.revoke(BTreeSet::from([certificate.serial().parse().unwrap()]));
    let ended = async {
        loop {
            if let Err(error) = connection.write_all(&[0; 1 << 16]).await {
                break error;
            }
        }
    };
    let error = timeout(TIMEOUT, ended).await.unwrap();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied);
}
