//! TLS, for both of the protocols that Google's clients speak. The test server lacks TLS, so a proxy adds it.

use std::path::Path;
use std::sync::Arc;

use rustls::ServerConfig;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use unanimo_harness::{make_certificates, rerun_test};
use unanimo_messages_pubsub::{PubSubPublisher, PubSubSubscriber};

use crate::guarantees::settle_in_order;
use crate::outcomes::{assert_failure, publish, refusal};
use crate::server::{SERVER, create, options_at};
use crate::support::message;
use crate::tls::acceptor;

/// Tells the child process where the certificates are.
const FOLDER: &str = "UNANIMO_TEST_CERTIFICATES";

#[tokio::test]
async fn the_server_certificate_is_verified() {
    let topic = "certificates";
    create(topic).await;
    let sent = message(topic, "a", 0);
    let Some(folder) = std::env::var_os(FOLDER) else {
        let folder = SERVER.folder();
        make_certificates(folder).unwrap();
        let untrusted = PubSubPublisher::new(options_at(&format!(
            "https://localhost:{}",
            start_proxy(folder).await
        )));
        assert_failure(
            refusal(&untrusted, &sent).await,
            (false, "invalid peer certificate"),
        );
        // The clients trust the operating system's CAs, which only the environment can replace.
        let issuer = folder.join("root.crt");
        let variables = [
            (FOLDER, folder.to_str().unwrap()),
            ("SSL_CERT_FILE", issuer.to_str().unwrap()),
        ];
        return rerun_test("the_server_certificate_is_verified", &variables).unwrap();
    };
    let port = start_proxy(folder.as_ref()).await;
    let misnamed = PubSubPublisher::new(options_at(&format!("https://127.0.0.1:{port}")));
    assert_failure(refusal(&misnamed, &sent).await, (false, "not valid for name"));
    let trusted = options_at(&format!("https://localhost:{port}"));
    publish(&PubSubPublisher::new(trusted.clone()), &sent).await;
    settle_in_order(0..1, &mut PubSubSubscriber::new(trusted, topic, topic)).await;
}

/// Returns the proxy's port.
async fn start_proxy(folder: &Path) -> u16 {
    let mut config = ServerConfig::clone(acceptor(folder, false).config());
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let tls = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        loop {
            let accepting = tls.accept(listener.accept().await.unwrap().0);
            tokio::spawn(async move {
                let mut client = accepting.await?;
                let mut server = TcpStream::connect(SERVER.address()).await?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    port
}
