//! Passwords and certificates.

use std::fs;

use async_nats::jetstream::stream::Config;
use local_processes::{NatsServer, make_certificates};
use unanimo_messages::PublishError;
use unanimo_messages_nats::{NatsOptions, NatsPublisher, NatsSubscriber};

use crate::outcomes::{outcome, publish, publish_until};
use crate::passwords::{wait_for_delivery, wait_for_error};
use crate::server::{create_stream, options};
use crate::support::{fresh_folder, message};

#[tokio::test]
async fn a_changed_password_needs_no_restart() {
    let authorization = |password: &str| format!("{{ user: shop, password: \"{password}\" }}");
    let mut server = NatsServer::start(&fresh_folder(), &[]).unwrap();
    create_stream(&server.url(), "orders", Config::default()).await;
    server.set(&[("authorization", authorization("first one").as_str())]);
    server.restart().unwrap();
    let url = format!("nats://shop@{}", server.address());
    let file = server.folder().join("password");
    fs::write(&file, "first one\n").unwrap();
    let options = NatsOptions {
        password_file: Some(file.clone()),
        ..options(&url)
    };
    let publisher = NatsPublisher::new(options.clone());
    publish(&publisher, &message("orders", "a", 1)).await;
    let mut subscriber = NatsSubscriber::new(options, "orders", "billing");
    wait_for_delivery(&mut subscriber).await;

    server.set(&[("authorization", authorization("second").as_str())]);
    server.restart().unwrap();
    let is_refused = |outcome: &Result<(), PublishError>| matches!(outcome, Err(PublishError::Unavailable { reason }) if reason.contains("rejected the login"));
    publish_until(&publisher, is_refused).await;
    wait_for_error(&mut subscriber, "rejected the login").await;
    fs::write(&file, "\u{feff}second\r\n").unwrap();
    publish_until(&publisher, Result::is_ok).await;
    wait_for_delivery(&mut subscriber).await;
}

#[tokio::test]
async fn tls_authenticates_servers_and_clients() {
    let mut server = NatsServer::start(&fresh_folder(), &[]).unwrap();
    create_stream(&server.url(), "orders", Config::default()).await;
    make_certificates(server.folder()).unwrap();
    let root_folder = server.folder().to_owned();
    let port = server.address().split_off("127.0.0.1:".len());
    let tls = "{ cert_file: server.crt, key_file: server.key, ca_file: root.crt, verify: VERIFY }";
    let publish = async |url: &str, folder: &str| {
        let publisher = NatsPublisher::new(NatsOptions {
            certificates: Some(root_folder.join(folder)),
            ..options(&format!("{url}:{port}"))
        });
        let outcome = outcome(&publisher, &message("orders", "a", 1)).await;
        outcome.err().map(|error| error.to_string()).unwrap_or_default()
    };
    let error = publish("tls://localhost", "trusted").await;
    assert!(
        error.contains("does not offer it"),
        "the client must not fall back to plain text: {error}"
    );
    for (verifies, cases) in [
        (
            "false",
            [
                ("tls://localhost", "trusted", None),
                // The server demands TLS, although the URL does not.
                ("nats://localhost", "trusted", None),
                ("tls://127.0.0.1", "trusted", Some("not valid for")),
                ("tls://localhost", "untrusted", Some("certificate")),
                ("tls://localhost", "none", Some("has neither ca.crt nor tls.crt")),
            ],
        ),
        (
            "true",
            [
                ("tls://localhost", "mutual", None),
                ("nats://localhost", "mutual", None),
                ("tls://localhost", "trusted", Some("cannot connect")),
                ("tls://localhost", "untrusted", Some("certificate")),
                ("tls://localhost", "none", Some("has neither ca.crt nor tls.crt")),
            ],
        ),
    ] {
        server.set(&[("tls", tls.replace("VERIFY", verifies).as_str())]);
        server.restart().unwrap();
        for (url, folder, expected) in cases {
            let error = publish(url, folder).await;
            let is_expected = expected.map_or(error.is_empty(), |text| error.contains(text));
            assert!(is_expected, "{url} {folder}: {error}");
        }
    }
}
