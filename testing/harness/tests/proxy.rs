//! The proxy, between a client and a server that the test plays itself.
//!
//! That nothing arrives cannot be awaited. The tests therefore end a silence with a cut, and then read
//! everything that has arrived.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use unanimo_harness::{
    PortBlock, Proxy, ProxyOptions, Tap, make_certificates, tls_acceptor, within_patience,
};

struct Server {
    listener: TcpListener,
    address: String,
}

impl Server {
    async fn bind() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        Self { listener, address }
    }

    async fn accept(&self) -> TcpStream {
        within_patience("a connection", self.listener.accept())
            .await
            .unwrap()
            .0
    }

    /// The client's and the server's end of a working connection through the proxy.
    async fn connect_through(&self, proxy: &Proxy) -> (TcpStream, TcpStream) {
        let (mut client, mut server) = (connect(proxy).await, self.accept().await);
        assert_works(&mut client, &mut server).await;
        (client, server)
    }
}

async fn connect(proxy: &Proxy) -> TcpStream {
    TcpStream::connect(proxy.address()).await.unwrap()
}

async fn assert_works(client: &mut (impl AsyncRead + AsyncWrite + Unpin), server: &mut TcpStream) {
    client.write_u8(1).await.unwrap();
    client.flush().await.unwrap();
    assert_eq!(within_patience("the request", server.read_u8()).await.unwrap(), 1);
    server.write_u8(2).await.unwrap();
    assert_eq!(within_patience("the reply", client.read_u8()).await.unwrap(), 2);
}

/// Waits for the end of the connection, before which no byte may arrive.
async fn assert_ends(stream: &mut TcpStream) {
    within_patience("the end", stream.read_u8()).await.unwrap_err();
}

fn assert_open(stream: &TcpStream) {
    let error = stream.try_read(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_cut_closes_both_ends_and_spares_new_connections() {
    let server = Server::bind().await;
    let proxy = Proxy::start(&server.address).await;
    let (mut near, mut far) = server.connect_through(&proxy).await;
    proxy.cut();
    near.write_u8(3).await.unwrap();
    assert_ends(&mut far).await;
    assert_ends(&mut near).await;
    server.connect_through(&proxy).await;
    assert_eq!(proxy.connections(), 2);
}

#[tokio::test]
async fn a_proxy_that_is_down_closes_new_connections() {
    let server = Server::bind().await;
    let proxy = Proxy::start(&server.address).await;
    let (mut near, _far) = server.connect_through(&proxy).await;
    proxy.set_up(false);
    assert_ends(&mut near).await;
    assert_ends(&mut connect(&proxy).await).await;
    proxy.set_up(true);
    server.connect_through(&proxy).await;
}

#[tokio::test]
async fn a_silent_connection_stays_open_and_passes_nothing() {
    let server = Server::bind().await;
    let proxy = Proxy::start(&server.address).await;
    let (mut near, mut far) = server.connect_through(&proxy).await;
    proxy.silence();
    near.write_u8(3).await.unwrap();
    far.write_u8(4).await.unwrap();
    server.connect_through(&proxy).await;
    assert_open(&near);
    assert_open(&far);
    proxy.cut();
    assert_ends(&mut near).await;
    assert_ends(&mut far).await;
}

#[tokio::test]
async fn connections_that_begin_in_silence_stay_silent() {
    let server = Server::bind().await;
    let proxy = Proxy::start(&server.address).await;
    proxy.set_silent(true);
    let mut near = connect(&proxy).await;
    near.write_u8(3).await.unwrap();
    proxy.wait_for_connections(1).await;
    proxy.set_silent(false);
    // This is the first connection that reaches the server.
    server.connect_through(&proxy).await;
    assert_open(&near);
}

#[tokio::test]
async fn the_server_alone_sees_the_end_of_silenced_clients() {
    let server = Server::bind().await;
    let proxy = Proxy::start(&server.address).await;
    let (near, mut far) = server.connect_through(&proxy).await;
    proxy.silence_clients();
    assert_ends(&mut far).await;
    server.connect_through(&proxy).await;
    assert_open(&near);
}

#[tokio::test]
async fn later_connections_lead_elsewhere() {
    let (first, second) = (Server::bind().await, Server::bind().await);
    let balancer = Proxy::first_then(&first.address, Some(&second.address)).await;
    first.connect_through(&balancer).await;
    second.connect_through(&balancer).await;

    let proxy = Proxy::first_then(&first.address, None).await;
    let (mut near, mut far) = first.connect_through(&proxy).await;
    assert_ends(&mut connect(&proxy).await).await;
    proxy.retarget(&second.address);
    second.connect_through(&proxy).await;
    assert_works(&mut near, &mut far).await;
    assert_eq!(proxy.connections(), 3);
}

#[tokio::test]
async fn the_client_learns_of_a_server_that_refuses_or_closes() {
    let ports = PortBlock::claim().unwrap();
    let options = ProxyOptions {
        listen: Some(ports.address(0)),
        ..ProxyOptions::default()
    };
    let proxy = Proxy::start_with(&ports.address(1), options).await;
    assert_eq!(proxy.port(), ports.port(0));
    assert_ends(&mut connect(&proxy).await).await;

    let server = Server::bind().await;
    proxy.retarget(&server.address);
    let (mut near, mut far) = server.connect_through(&proxy).await;
    far.shutdown().await.unwrap();
    assert_ends(&mut near).await;
}

#[tokio::test]
async fn a_url_leads_through_the_proxy() {
    let server = Server::bind().await;
    for (before, after) in [
        ("postgres://a:b@", "/c?d=e@f"),
        ("nats://", ""),
        ("amqp://", "?a=/"),
    ] {
        let (proxy, url) = Proxy::for_url(&format!("{before}{}{after}", server.address)).await;
        assert_eq!(url, format!("{before}{}{after}", proxy.address()));
        server.connect_through(&proxy).await;
    }
}

#[tokio::test]
async fn the_proxy_adds_mutual_tls() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    make_certificates(folder).unwrap();
    let server = Server::bind().await;
    let options = ProxyOptions {
        tls: Some(tls_acceptor(folder, true, &["h2"])),
        ..ProxyOptions::default()
    };
    let proxy = Proxy::start_with(&server.address, options).await;

    let certificate = |name| CertificateDer::from_pem_file(folder.join(name)).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(certificate("root.crt")).unwrap();
    #[allow(deprecated, reason = "the workspace enables only this provider")]
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots);
    let handshake = async |mut config: ClientConfig| {
        config.alpn_protocols = vec![b"h2".to_vec()];
        let (connector, name) = (
            TlsConnector::from(Arc::new(config)),
            "localhost".try_into().unwrap(),
        );
        connector.connect(name, connect(&proxy).await).await.unwrap()
    };

    // In TLS 1.3 a client learns of the refusal only when it reads.
    let mut anonymous = handshake(config.clone().with_no_client_auth()).await;
    within_patience("the refusal", anonymous.read_u8())
        .await
        .unwrap_err();

    let key = PrivateKeyDer::from_pem_file(folder.join("client.key")).unwrap();
    let config = config.with_client_auth_cert(vec![certificate("client.crt")], key);
    let mut client = handshake(config.unwrap()).await;
    assert_eq!(client.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    assert_works(&mut client, &mut server.accept().await).await;
}

#[tokio::test]
async fn a_tap_changes_the_bytes_in_both_directions() {
    let server = Server::bind().await;
    let tap = Tap::bind(&server.address).await;
    let exchange = async {
        let mut near = TcpStream::connect(tap.address()).await.unwrap();
        let mut far = server.accept().await;
        near.write_u8(1).await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), 11);
        far.write_u8(2).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 12);
    };
    let forward = tap.forward(async |chunk| chunk[0] += 10);
    within_patience("the exchange", async { tokio::join!(exchange, forward) }).await;
}
