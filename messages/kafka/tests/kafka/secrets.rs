//! Passwords, tokens, certificates and permissions.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use unanimo_broker_suite::outcomes::{wait_for_delivery, wait_for_error};
use unanimo_broker_suite::support::message;
use unanimo_harness::{KafkaBroker, KafkaListener, wait_until};
use unanimo_messages::Publisher as _;
use unanimo_messages_kafka::{
    KafkaOptions, KafkaPublisher, KafkaSubscriber, SaslMechanism, Token, TokenProvider,
};

use crate::server::{SERVER, create_topic, options_at, subscribe, until_outcome};

/// The options of the broker's user, whose password is in a file with this name.
fn login(listener: KafkaListener, file: &str, password: &str) -> KafkaOptions {
    let file = SERVER.folder().join(file);
    fs::write(&file, format!("{password}\n")).unwrap();
    KafkaOptions {
        user: Some(KafkaBroker::USER.to_owned()),
        password_file: Some(file),
        ..options_at(&SERVER.address_of(listener))
    }
}

/// A JSON web token without a signature, which the broker accepts.
fn token(expires_at: SystemTime) -> String {
    let seconds = expires_at
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let parts = [
        r#"{"alg":"none"}"#.to_owned(),
        format!(r#"{{"sub":"shop","exp":{seconds}}}"#),
    ];
    let [header, claims] = parts.map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
    format!("{header}.{claims}.")
}

#[tokio::test]
async fn each_mechanism_logs_in_and_a_changed_secret_needs_no_restart() {
    let bearer = token(SystemTime::now() + Duration::from_secs(3600));
    for (topic, mechanism, secret) in [
        ("plain", SaslMechanism::Plain, KafkaBroker::PASSWORD),
        ("scram-256", SaslMechanism::ScramSha256, KafkaBroker::PASSWORD),
        ("scram-512", SaslMechanism::ScramSha512, KafkaBroker::PASSWORD),
        ("bearer", SaslMechanism::OAuthBearer, &bearer),
    ] {
        create_topic(topic, 1).await;
        let options = KafkaOptions {
            mechanism,
            ..login(KafkaListener::SaslPlaintext, topic, "hush")
        };
        let (publisher, sent) = (KafkaPublisher::new(options.clone()), message(topic, "a", 1));
        let refusal = until_outcome(&publisher, &sent, Some("check the credentials")).await;
        assert!(!refusal.contains("hush"), "{refusal}");
        let mut subscriber = subscribe(options, topic);
        wait_for_error(&mut subscriber, "check the credentials").await;
        fs::write(SERVER.folder().join(topic), secret).unwrap();
        until_outcome(&publisher, &sent, None).await;
        wait_for_delivery(&mut subscriber).await;
    }
}

#[tokio::test]
async fn a_provider_renews_tokens_that_expire() {
    create_topic("renewed", 1).await;
    let calls = Arc::new(AtomicUsize::new(0));
    let provider = TokenProvider::new({
        let calls = Arc::clone(&calls);
        move || {
            let call = calls.fetch_add(1, Ordering::Relaxed);
            let expires_at = SystemTime::now() + Duration::from_secs(4);
            async move {
                match call {
                    0 => Err("the issuer is down".into()),
                    _ => Ok(Token::new(token(expires_at), Some(expires_at))),
                }
            }
        }
    });
    let options = KafkaOptions {
        token_provider: Some(provider),
        ..options_at(&SERVER.address_of(KafkaListener::SaslPlaintext))
    };
    let (publisher, sent) = (KafkaPublisher::new(options.clone()), message("renewed", "a", 1));
    assert!(
        publisher
            .publish(&sent)
            .await
            .unwrap_err()
            .to_string()
            .contains("the issuer is down")
    );
    until_outcome(&publisher, &sent, None).await;
    // By then the token of the first login has expired.
    let first = calls.load(Ordering::Relaxed);
    wait_until("three more calls of the provider", async || {
        calls.load(Ordering::Relaxed) >= first + 3
    })
    .await;
    until_outcome(&publisher, &sent, None).await;
    wait_for_delivery(&mut subscribe(options, "renewed")).await;
}

#[tokio::test]
async fn brokers_and_clients_authenticate_with_certificates() {
    create_topic("secure", 1).await;
    // Some editors add a byte order mark.
    let authorities = SERVER.folder().join("trusted/ca.crt");
    fs::write(
        &authorities,
        format!("\u{feff}{}", fs::read_to_string(&authorities).unwrap()),
    )
    .unwrap();
    let (with_password, mutual) = (
        login(KafkaListener::SaslSsl, "secure", KafkaBroker::PASSWORD),
        options_at(&SERVER.address_of(KafkaListener::Ssl)),
    );
    for (options, host, folder, expected) in [
        (&with_password, "localhost", "trusted", None),
        (
            &with_password,
            "127.0.0.1",
            "trusted",
            Some("certificate verify failed"),
        ),
        (
            &with_password,
            "localhost",
            "untrusted",
            Some("certificate verify failed"),
        ),
        (
            &with_password,
            "localhost",
            "none",
            Some("has neither ca.crt nor tls.crt"),
        ),
        (&mutual, "localhost", "mutual", None),
        (&mutual, "localhost", "trusted", Some("Kafka at localhost")),
    ] {
        let options = KafkaOptions {
            servers: options.servers.replace("localhost", host),
            tls: true,
            certificates: Some(SERVER.folder().join(folder)),
            ..options.clone()
        };
        until_outcome(
            &KafkaPublisher::new(options),
            &message("secure", "a", 1),
            expected,
        )
        .await;
    }
}

#[tokio::test]
async fn a_missing_permission_is_reported_with_its_remedy() {
    let name = "private";
    create_topic(name, 1).await;
    let allow = |arguments: &str| {
        let arguments = format!("--add --allow-principal User:shop {arguments}");
        SERVER
            .run_tool(
                "org.apache.kafka.tools.AclCommand",
                &Vec::from_iter(arguments.split(' ')),
            )
            .unwrap();
    };
    // The first ACL of a resource denies all other operations on it.
    allow("--operation Describe --topic private --group private");
    let options = login(KafkaListener::SaslPlaintext, name, KafkaBroker::PASSWORD);
    let (publisher, sent) = (KafkaPublisher::new(options.clone()), message(name, "a", 1));
    // A new publisher each time, because the first check may precede the ACL.
    wait_until("a failed publish", async || {
        KafkaPublisher::new(options.clone()).publish(&sent).await.is_err()
    })
    .await;
    until_outcome(
        &publisher,
        &sent,
        Some("--operation DescribeConfigs --topic private"),
    )
    .await;
    wait_for_error(&mut subscribe(options.clone(), name), "--operation Read --group").await;
    wait_for_error(
        &mut KafkaSubscriber::new(options, name, "public"),
        "Read to subscribe",
    )
    .await;
    allow("--operation DescribeConfigs --operation Write --topic private");
    until_outcome(&publisher, &sent, None).await;
}
