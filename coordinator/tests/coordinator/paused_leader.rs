//! A leader whose process is paused: it accepts connections, and answers nothing.

use serde_json::Value;
use unanimo_core::Vote;
use unanimo_harness::{eventually, wait_until_blocking};
use unanimo_proto::v1;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;

use crate::binary::{Processes, text};
use crate::cluster::{
    ReceivedMessage, TestParticipant, new_transaction, registration, submit_request, submit_until_decided,
    until_known,
};

/// The election timeout is long, so that the followers elect no other leader before the test has queried one
/// of them.
const ELECTION_MS: (u64, u64) = (30_000, 60_000);

#[tokio::test(flavor = "multi_thread")]
async fn why_names_a_paused_leader_as_the_cause() {
    // The participant and the client of this test have no certificates.
    let offer_tls = |sample: String| sample.replace("# tls = \"offered\"", "tls = \"offered\"");
    let cluster = Processes::start_changed(ELECTION_MS, offer_tls);
    let leader = cluster.leader();
    let (at, other) = (cluster.address(leader), cluster.address((leader + 1) % 3));
    let connect = async || CoordinatorClient::connect(format!("http://{at}")).await;
    let bank = TestParticipant::start_unregistered("bank").await;
    let register = v1::RegisterRequest {
        cluster: "demo".to_owned(),
        ..registration(bank.name().as_str(), bank.address())
    };
    let mut client = connect().await.unwrap();
    let registered = until_known(async || client.register(register.clone()).await);
    registered.await.unwrap();
    bank.change(|bank| bank.vote = None);
    let t = new_transaction();
    let request = v1::SubmitRequest {
        cluster: "demo".to_owned(),
        ..submit_request(t, &[(&bank, "x")])
    };
    // The request is retried, because a new leader refuses transactions until it has read the clocks of a
    // majority.
    submit_until_decided(&client, request.clone());
    bank.until_received(&ReceivedMessage::prepare(t, Some("x"))).await;

    cluster.signal(leader, "-STOP");
    wait_until_blocking("an explanation", || {
        let output = cluster.operate(&["why", &t.to_string(), "--json", "--node", &other]);
        let explanation: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        eprintln!("{explanation} {}", text(&output.stderr));
        explanation["cause"] == "leader_silent"
    });
    cluster.signal(leader, "-CONT");
    bank.change(|bank| bank.vote = Some(Vote::Yes));
    // Reconnects, because connections to the leader may have timed out during the pause.
    eventually("the decision", async || {
        let mut client = connect().await.ok()?;
        client.submit(request.clone()).await.ok()
    })
    .await;
}
