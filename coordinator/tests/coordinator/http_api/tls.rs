//! A cluster with the certificates of `unanimo cert`, called through a follower.

use std::process::Command;

use serde_json::json;
use unanimo_core::Vote;
use unanimo_harness::eventually;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_transport::{Connector as _, Credentials, PlainText, TlsConnector};

use super::curl::run;
use super::{Curl, TRANSACTIONS, manual, set_vote};
use crate::cluster::{TestCluster, TestParticipant, registration, until_known};

#[tokio::test(flavor = "multi_thread")]
async fn certificates_roles_and_revocations_are_those_of_grpc() {
    let folder = tempfile::tempdir().unwrap();
    let unanimo = async |arguments: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        command.args(arguments.split(' ')).current_dir(folder.path());
        run(command, Vec::new()).await
    };
    for arguments in [
        "cert init --cluster test",
        "cert participant wallet",
        "cert client billing --may-use wallet",
        "cert client shop",
        "cert client stock --may-use warehouse",
    ] {
        let output = unanimo(arguments).await;
        assert!(output.status.success(), "{output:?}");
    }
    let certificates = folder.path().join("certificates");
    let cluster = TestCluster::start_with_certificates(&certificates).await;
    let follower = cluster.address((cluster.leader().await + 1) % 3);
    let credentials = Credentials::open(certificates.join("wallet")).unwrap();
    let wallet = TestParticipant::with_certificate("wallet", credentials.clone()).await;
    set_vote(&wallet, Some(Vote::yes(400)));
    let channel = TlsConnector::new(credentials, PlainText::Refused).channel(&follower);
    let mut node = CoordinatorClient::new(channel.unwrap());
    let registered = until_known(async || node.register(registration("wallet", wallet.address())).await);
    registered.await.unwrap();

    for example in manual::examples("https://") {
        manual::check(example, folder.path(), &[("127.0.0.1:7101", &follower)]).await;
    }

    let plain = Curl::new(&follower);
    let file = |name: &str, file: &str| certificates.join(name).join(file).display().to_string();
    let anonymous = plain
        .at(format!("https://{follower}"))
        .with(&["--cacert", &file("shop", "ca.crt")]);
    let holder = |name| anonymous.with(&["--cert", &file(name, "tls.crt"), "--key", &file(name, "tls.key")]);
    let (billing, look_up) = (holder("billing"), "/v1/transactions?key=rent-2");
    for (option, version) in [("--http1.1", "HTTP/1.1"), ("--http2", "HTTP/2")] {
        let found = billing.with(&[option]).get(look_up).await;
        assert_eq!(found.has(json!({"outcome": "committed"})).version, version);
    }
    holder("shop")
        .get(look_up)
        .await
        .has(json!({"outcome": "unused"}));

    // An id is no secret, so the values of a participant go only to the clients that may use it.
    for (key, vote) in [("yes", Vote::yes("private")), ("no", Vote::refuse("private"))] {
        set_vote(&wallet, Some(vote));
        let answer = billing
            .key(key)
            .post(TRANSACTIONS, &json!({"branches": {"wallet": 1}}))
            .await;
        let by_id = format!(
            "{TRANSACTIONS}/{}",
            answer.json()["transaction"].as_str().unwrap()
        );
        for (name, may_read) in [
            ("billing", true),
            ("shop", true),
            ("operator", true),
            ("stock", false),
        ] {
            let found = holder(name).get(&by_id).await.json();
            assert_eq!(found["outcome"], answer.json()["outcome"]);
            assert_eq!(found.to_string().contains("private"), may_read, "{name}: {found}");
        }
    }

    let body = json!({"branches": {"wallet": 1, "ledger": 1}});
    for (caller, reason, words) in [
        (holder("operator"), "FORBIDDEN", "needs the role client"),
        (holder("wallet"), "FORBIDDEN", "needs the role client"),
        (
            holder("node-1").header("unanimo-forwarded: 1"),
            "FORBIDDEN",
            "needs the role client",
        ),
        (billing.clone(), "FORBIDDEN", "ledger"),
        (
            billing.header("Origin: https://site.example"),
            "FORBIDDEN",
            "browser",
        ),
        (plain.clone(), "TLS_REQUIRED", "--cert"),
    ] {
        let refused = caller.key("k").post(TRANSACTIONS, &body).await;
        refused
            .has_problem(403, reason, words)
            .has(json!({"effect": "none"}));
    }
    anonymous.once("GET", look_up, b"").await.unwrap_err();

    let revoke =
        format!("--certificates certificates/operator cert revoke certificates/billing --node {follower}");
    eventually("a revocation", async || {
        unanimo(&revoke).await.status.success().then_some(())
    })
    .await;
    eventually("a refused certificate", async || {
        billing.once("GET", look_up, b"").await.err()
    })
    .await;
    holder("shop")
        .get(look_up)
        .await
        .has(json!({"outcome": "unused"}));
    plain.check_openapi(&[]).await;
}
