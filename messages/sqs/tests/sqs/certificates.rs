//! TLS, with the client that docs/reference/sqs.md shows. The test server lacks TLS, so a proxy adds it.

use std::fs;

use aws_sdk_sqs::Client;
use aws_smithy_http_client::Builder;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_http_client::tls::{Provider, TlsContext, TrustStore};
use unanimo_broker_suite::outcomes::{assert_failure, publish, refusal};
use unanimo_broker_suite::support::{message, receive};
use unanimo_harness::{Proxy, ProxyOptions, make_certificates, tls_acceptor};
use unanimo_messages_sqs::{SqsOptions, SqsPublisher, SqsSubscriber};

use crate::server::{SERVER, client, create_queue};

#[tokio::test]
async fn the_server_certificate_is_verified() {
    let topic = "certificates";
    create_queue(topic, &[]).await;
    let port = start_proxy().await;
    let sent = message(topic, "a", 1);
    for (host, issuer, expected) in [
        ("127.0.0.1", "root.crt", "not valid for name"),
        ("localhost", "other.crt", "invalid peer certificate"),
    ] {
        let publisher = SqsPublisher::new(options(host, port, issuer));
        assert_failure(refusal(&publisher, &sent).await, (false, expected));
    }
    let trusted = options("localhost", port, "root.crt");
    publish(&SqsPublisher::new(trusted.clone()), &sent).await;
    assert_eq!(
        receive(&mut SqsSubscriber::new(trusted, topic)).await.message,
        Ok(sent)
    );
}

/// Options whose client trusts a single issuer.
fn options(host: &str, port: u16, issuer: &str) -> SqsOptions {
    let issuer = fs::read(SERVER.folder().join(issuer)).unwrap();
    let tls = TlsContext::builder().with_trust_store(TrustStore::empty().with_pem_certificate(issuer));
    let http = Builder::new().tls_provider(Provider::Rustls(CryptoMode::Ring));
    let config = client(&SERVER.address()).config().to_builder();
    let config = config
        .http_client(http.tls_context(tls.build().unwrap()).build_https())
        .endpoint_url(format!("https://{host}:{port}"));
    SqsOptions::new(Client::from_conf(config.build()))
}

/// Returns the proxy's port.
async fn start_proxy() -> u16 {
    make_certificates(SERVER.folder()).unwrap();
    let options = ProxyOptions {
        tls: Some(tls_acceptor(SERVER.folder(), false, &[])),
        ..ProxyOptions::default()
    };
    Proxy::start_with(&SERVER.address(), options).await.port()
}
