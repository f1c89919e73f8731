//! Passwords and certificates.

use std::fs;

use async_nats::ConnectOptions;
use async_nats::jetstream::stream::Config;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use nkeys::KeyPair;
use serde_json::{Value, json};
use unanimo_broker_suite::outcomes::{
    assert_failure, outcome, publish, publish_until, refusal, wait_for_delivery, wait_for_error,
};
use unanimo_broker_suite::support::message;
use unanimo_harness::{NatsServer, fresh_folder, make_certificates};
use unanimo_messages::{PublishError, Publisher as _};
use unanimo_messages_nats::{NatsOptions, NatsPublisher, NatsSubscriber};

use crate::server::{create_stream, create_stream_as, options};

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

async fn send_and_receive(options: NatsOptions) {
    publish(&NatsPublisher::new(options.clone()), &message("orders", "a", 1)).await;
    wait_for_delivery(&mut NatsSubscriber::new(options, "orders", "billing")).await;
}

fn with_secret(server: &NatsServer, url: &str, secret: &str) -> NatsOptions {
    let file = server.folder().join("secret");
    fs::write(&file, secret).unwrap();
    NatsOptions {
        password_file: Some(file),
        ..options(url)
    }
}

#[tokio::test]
async fn an_nkey_logs_in() {
    let user = KeyPair::new_user();
    let (seed, users) = (
        user.seed().unwrap(),
        format!("{{ users: [{{ nkey: {} }}] }}", user.public_key()),
    );
    let server = NatsServer::start(&fresh_folder(), &[("authorization", users.as_str())]).unwrap();
    let url = server.url();
    create_stream_as(
        ConnectOptions::with_nkey(seed.clone()),
        &url,
        "orders",
        Config::default(),
    )
    .await;
    send_and_receive(with_secret(&server, &url, &format!("{seed}\n"))).await;
    let in_url = options(&format!("nats://{seed}@{}", server.address()));
    publish(&NatsPublisher::new(in_url), &message("orders", "a", 2)).await;
}

fn jwt(issuer: &KeyPair, subject: &KeyPair, claims: &Value) -> String {
    let encode = |value: Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
    let header = encode(json!({ "typ": "JWT", "alg": "ed25519-nkey" }));
    let body =
        encode(json!({ "iat": 1, "iss": issuer.public_key(), "sub": subject.public_key(), "nats": claims }));
    let signed = format!("{header}.{body}");
    let signature = BASE64_URL_SAFE_NO_PAD.encode(issuer.sign(signed.as_bytes()).unwrap());
    format!("{signed}.{signature}")
}

#[tokio::test]
async fn a_creds_file_logs_in() {
    let (operator, user) = (KeyPair::new_operator(), KeyPair::new_user());
    let (system, account) = (KeyPair::new_account(), KeyPair::new_account());
    let limits = json!({ "subs": -1, "data": -1, "payload": -1, "conn": -1, "wildcards": true, "disk_storage": -1, "streams": -1,
                         "consumer": -1 });
    let accounts = format!(
        "{{ {}: \"{}\", {}: \"{}\" }}",
        system.public_key(),
        jwt(&operator, &system, &json!({ "type": "account", "version": 2 })),
        account.public_key(),
        jwt(
            &operator,
            &account,
            &json!({ "type": "account", "version": 2, "limits": limits })
        ),
    );
    let settings = [
        (
            "operator",
            &*jwt(&operator, &operator, &json!({ "type": "operator", "version": 2 })),
        ),
        ("system_account", &*system.public_key()),
        ("resolver", "MEMORY"),
        ("resolver_preload", &*accounts),
    ];
    let server = NatsServer::start(&fresh_folder(), &settings).unwrap();
    let creds = format!(
        "-----BEGIN NATS USER JWT-----\n{}\n------END NATS USER JWT------\n\n***** IMPORTANT *****\n\n\
         -----BEGIN USER NKEY SEED-----\n{}\n------END USER NKEY SEED------\n",
        jwt(
            &account,
            &user,
            &json!({ "type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1 })
        ),
        user.seed().unwrap(),
    );
    let (url, login) = (server.url(), ConnectOptions::with_credentials(&creds).unwrap());
    create_stream_as(login, &url, "orders", Config::default()).await;
    send_and_receive(with_secret(&server, &url, &creds)).await;
}

/// The server would accept each of these secrets as a password.
#[tokio::test]
async fn a_seed_is_never_sent_as_a_password() {
    let seed = KeyPair::new_user().seed().unwrap();
    for (secret, expected) in [
        (seed.clone(), "rejected the login"),
        (seed[..55].to_owned(), "no intact seed of a user"),
        (KeyPair::new_account().seed().unwrap(), "no intact seed of a user"),
    ] {
        let user = format!("{{ user: shop, password: \"{secret}\" }}");
        let server = NatsServer::start(&fresh_folder(), &[("authorization", user.as_str())]).unwrap();
        let in_url = NatsPublisher::new(options(&format!("nats://shop:{secret}@{}", server.address())));
        assert_eq!(in_url.check().is_ok(), secret == seed);
        let in_file = NatsPublisher::new(with_secret(
            &server,
            &format!("nats://shop@{}", server.address()),
            &secret,
        ));
        for publisher in [in_url, in_file] {
            let refused = refusal(&publisher, &message("orders", "a", 1)).await;
            assert!(!refused.1.contains(&secret));
            assert_failure(refused, (false, expected));
        }
    }
}
