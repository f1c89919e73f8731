//! Passwords and certificates.

use std::fs;
use std::time::Duration;

use krafka::testing::FakeBroker;
use local_processes::make_certificates;
use unanimo_messages::{PublishError, Publisher as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, SaslMechanism, Start};

use crate::network::KafkaProxy;
use crate::outcomes::publish_until;
use crate::passwords::{wait_for_delivery, wait_for_error};
use crate::server::{SERVER, create_topic, subscribe};
use crate::support::message;
use crate::tls::acceptor;

#[tokio::test]
async fn a_changed_password_needs_no_restart() {
    let broker = FakeBroker::start().await.unwrap();
    broker.create_topic("orders", 1);
    broker.require_sasl_plain("ann", "first one");
    let file = SERVER.folder().join("password");
    fs::write(&file, "first one\n").unwrap();
    let mut options = KafkaOptions::new(broker.bootstrap_servers());
    options.user = Some("ann".to_owned());
    options.password_file = Some(file.clone());
    options.mechanism = SaslMechanism::Plain;
    // The client retries with the old password until this timeout.
    options.confirm_timeout = Duration::from_secs(10);
    options.start = Some(Start::First);
    let publisher = KafkaPublisher::new(options.clone());
    publish_until(&publisher, Result::is_ok).await;
    let mut subscriber = subscribe(options, "orders");
    wait_for_delivery(&mut subscriber).await;

    broker.require_sasl_plain("ann", "second");
    broker.crash(0);
    broker.restart(0);
    let is_refused = |outcome: &Result<(), PublishError>| matches!(outcome, Err(PublishError::Unavailable { reason }) if reason.contains("check the credentials"));
    publish_until(&publisher, is_refused).await;
    wait_for_error(&mut subscriber, "check the credentials").await;
    fs::write(&file, "second").unwrap();
    publish_until(&publisher, Result::is_ok).await;
    wait_for_delivery(&mut subscriber).await;
}

#[tokio::test]
async fn brokers_and_clients_authenticate_with_certificates() {
    create_topic("secure", 1).await;
    let root_folder = SERVER.folder();
    make_certificates(root_folder).unwrap();
    // Some editors add a byte order mark.
    let authorities = root_folder.join("trusted/ca.crt");
    let pem = std::fs::read_to_string(&authorities).unwrap();
    std::fs::write(&authorities, format!("\u{feff}{pem}")).unwrap();
    for (verifies_clients, cases) in [
        (
            false,
            [
                ("localhost", "trusted", None),
                ("127.0.0.1", "trusted", Some("not valid for")),
                ("localhost", "untrusted", Some("invalid peer certificate")),
                ("localhost", "none", Some("has neither ca.crt nor tls.crt")),
            ],
        ),
        (
            true,
            [
                ("localhost", "mutual", None),
                ("localhost", "trusted", Some("Kafka at localhost")),
                ("localhost", "untrusted", Some("invalid peer certificate")),
                ("127.0.0.1", "mutual", Some("not valid for")),
            ],
        ),
    ] {
        let tls = acceptor(root_folder, verifies_clients);
        let network = KafkaProxy::start(&SERVER, Some(tls)).await;
        for (host, folder, expected) in cases {
            let mut options = KafkaOptions::new(network.address.replace("localhost", host));
            options.tls = true;
            options.certificates = Some(root_folder.join(folder));
            let published = KafkaPublisher::new(options)
                .publish(&message("secure", "a", 1))
                .await;
            let error = published.err().map(|error| error.to_string()).unwrap_or_default();
            let is_expected = expected.map_or(error.is_empty(), |text| error.contains(text));
            assert!(is_expected, "{host} {folder}: {error}");
        }
    }
}
