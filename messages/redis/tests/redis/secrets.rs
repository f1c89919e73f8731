//! Passwords and certificates.

use std::fs;

use unanimo_broker_suite::outcomes::{
    publish, publish_until, subscription_refusal, wait_for_delivery, wait_for_error,
};
use unanimo_broker_suite::support::message;
use unanimo_harness::{RedisServer, fresh_folder, make_certificates};
use unanimo_messages::{PublishError, Publisher as _};
use unanimo_messages_redis::{RedisOptions, RedisPublisher, RedisSubscriber};

use crate::server::options;

#[tokio::test]
async fn a_changed_password_needs_no_restart() {
    let mut server = RedisServer::start(&fresh_folder(), &[("requirepass", "first")]).unwrap();
    let file = server.folder().join("password");
    fs::write(&file, "first\n").unwrap();
    let options = RedisOptions {
        password_file: Some(file.clone()),
        ..options(&server.url())
    };
    let publisher = RedisPublisher::new(options.clone());
    publish(&publisher, &message("orders", "a", 1)).await;
    let mut subscriber = RedisSubscriber::new(options, "orders", "billing");
    wait_for_delivery(&mut subscriber).await;

    server.set(&[("requirepass", "second")]);
    server.restart().unwrap();
    let is_refused = |outcome: &Result<(), PublishError>| matches!(outcome, Err(PublishError::Unavailable { reason }) if reason.contains("rejected the login"));
    publish_until(&publisher, is_refused).await;
    wait_for_error(&mut subscriber, "rejected the login").await;
    fs::write(&file, "\u{feff}second\r\n").unwrap();
    publish_until(&publisher, Result::is_ok).await;
    wait_for_delivery(&mut subscriber).await;
}

#[tokio::test]
async fn a_failed_login_names_its_cause_without_the_password() {
    let refusal = async |server: &RedisServer| {
        let options = options(&format!("redis://:secret@{}", server.address()));
        let (is_permanent, reason) =
            subscription_refusal(RedisSubscriber::new(options, "orders", "billing")).await;
        assert!(!reason.contains("secret"), "{reason}");
        (is_permanent, reason)
    };
    let mut server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let (is_permanent, reason) = refusal(&server).await;
    assert!(is_permanent && reason.contains("has no password"), "{reason}");

    let client = redis::Client::open(server.url()).unwrap();
    let mut only = client.get_connection().unwrap();
    redis::cmd("CONFIG")
        .arg(&["SET", "maxclients", "1"])
        .exec(&mut only)
        .unwrap();
    // The client sees the server's error or only the closed connection, depending on which comes first.
    let (is_permanent, reason) = refusal(&server).await;
    assert!(!is_permanent && reason.contains("maxclients"), "{reason}");

    server.set(&[("rename-command AUTH", "LOGIN")]);
    server.restart().unwrap();
    let (is_permanent, reason) = refusal(&server).await;
    assert!(
        is_permanent && reason.contains("answered AUTH with ERR"),
        "{reason}"
    );
}

#[tokio::test]
async fn tls_verifies_server_and_client_certificates() {
    let mut server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    make_certificates(server.folder()).unwrap();
    let (root_folder, port) = (server.folder().to_owned(), server.tls_port());
    let publish = async |url: &str, folder: &str| {
        let publisher = RedisPublisher::new(RedisOptions {
            certificates: Some(root_folder.join(folder)),
            ..options(&format!("{url}:{port}"))
        });
        let outcome = publisher.publish(&message("orders", "a", 1)).await;
        outcome.err().map(|error| error.to_string()).unwrap_or_default()
    };
    server.set(&[
        ("tls-port", port.to_string().as_str()),
        ("tls-cert-file", "server.crt"),
        ("tls-key-file", "server.key"),
        ("tls-ca-cert-file", "root.crt"),
    ]);
    for (clients, cases) in [
        (
            "no",
            [
                ("rediss://localhost", "trusted", None),
                ("rediss://127.0.0.1", "trusted", Some("not valid for")),
                (
                    "rediss://localhost",
                    "untrusted",
                    Some("invalid peer certificate"),
                ),
                (
                    "rediss://localhost",
                    "none",
                    Some("has neither ca.crt nor tls.crt"),
                ),
            ],
        ),
        (
            "yes",
            [
                ("rediss://localhost", "mutual", None),
                ("rediss://localhost", "trusted", Some("cannot connect")),
                (
                    "rediss://localhost",
                    "untrusted",
                    Some("invalid peer certificate"),
                ),
                ("redis://localhost", "mutual", Some("cannot connect")),
            ],
        ),
    ] {
        server.set(&[("tls-auth-clients", clients)]);
        server.restart().unwrap();
        for (url, folder, expected) in cases {
            let error = publish(url, folder).await;
            let is_expected = expected.map_or(error.is_empty(), |text| error.contains(text));
            assert!(is_expected, "{url} {folder}: {error}");
        }
    }
}
