//! TLS, for both of the protocols that Google's clients speak. The test server lacks TLS, so a proxy adds it.

use std::path::Path;

use unanimo_broker_suite::guarantees::settle_in_order;
use unanimo_broker_suite::outcomes::{assert_failure, publish, refusal};
use unanimo_broker_suite::support::message;
use unanimo_harness::{Proxy, ProxyOptions, make_certificates, rerun_test, tls_acceptor};
use unanimo_messages_pubsub::{PubSubPublisher, PubSubSubscriber};

use crate::server::{SERVER, create, options_at};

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
    let options = ProxyOptions {
        tls: Some(tls_acceptor(folder, false, &["h2", "http/1.1"])),
        ..ProxyOptions::default()
    };
    Proxy::start_with(&SERVER.address(), options).await.port()
}
