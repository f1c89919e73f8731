//! The page of a node, in a browser with an operator's certificate, while nodes freeze and die.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use unanimo_harness::{Chromium, wait_until_blocking};
use unanimo_proto::v1::{self, coordinator_client::CoordinatorClient};
use unanimo_transport::{Connector as _, Credentials, PlainText, TlsConnector};

use crate::binary::{Processes, text};
use crate::cluster::{
    SHORT_ELECTION_MS, TestParticipant, new_transaction, registration, retry_if_slow, submit_request,
    until_known,
};
use crate::page::{PageCommand, take_screenshots, until_shown};

/// Markup, a command's quotes, and what has a meaning in a URL.
const KEY: &str = "<img src=x> `order` 7+1&a=%41#b";

#[tokio::test(flavor = "multi_thread")]
async fn the_page_claims_only_what_it_knows_while_nodes_die() {
    let cluster = Processes::start_changed(SHORT_ELECTION_MS, |sample| sample);
    let transactions = commit_under_one_key(&cluster).await;
    let source = (cluster.leader() + 1) % 3;
    let url = format!("https://{}/page/", cluster.address(source));
    let browser = &mut Chromium::open_with_certificate(&url, &cluster.file("certificates/operator"));
    until_shown(browser, "summary", &["3 of 3 nodes answer, node "]);
    assert_found(&cluster, browser, &transactions);
    assert_commands_need_an_operator(&cluster, browser);
    take_screenshots(browser, "found");

    // A frozen source accepts requests, and answers none.
    retry_if_slow(Duration::from_secs(3), async || {
        until_shown(browser, "summary", &["3 of 3 nodes answer, node "]);
        cluster.signal(source, "-STOP");
        let frozen = Instant::now();
        until_shown(browser, "condition", &["unknown"]);
        let took = frozen.elapsed();
        until_shown(browser, "age", &["What is shown below is "]);
        cluster.signal(source, "-CONT");
        (took, ())
    })
    .await;

    // Another frozen node is reported as that, and does not make the page old.
    let [first, second] = [1, 2].map(|distance| (source + distance) % 3);
    retry_if_slow(Duration::from_secs(3), async || {
        until_shown(browser, "summary", &["3 of 3 nodes answer, node "]);
        cluster.signal(first, "-STOP");
        let frozen = Instant::now();
        until_shown(browser, "summary", &["2 of 3 nodes answer"]);
        let took = frozen.elapsed();
        cluster.signal(first, "-CONT");
        (took, ())
    })
    .await;

    let address = cluster.address(source);
    wait_until_blocking("a leader that is not the source", || {
        cluster.operate(&[
            "transfer-leader",
            "--node",
            &address,
            "--to",
            &(first + 1).to_string(),
        ]);
        cluster.leader() == first
    });
    until_shown(browser, "summary", &[&format!("node {} leads", first + 1)]);
    cluster.signal(first, "-KILL");
    until_shown(browser, "summary", &["2 of 3 nodes answer, node "]);
    let elected = [first, cluster.leader()].map(|index| format!("Node {} was elected", index + 1));
    until_shown(browser, "elections", &[&elected[0], &elected[1]]);

    cluster.signal(second, "-KILL");
    until_shown(browser, "condition", &["unavailable"]);
    until_shown(browser, "participants", &["unknown: no leader\tunknown\tunknown"]);
    until_shown(browser, "waiting", &["Unknown: no leader"]);
    take_screenshots(browser, "no-leader");
    let status = text(&cluster.operate(&["status", &address]).stdout);
    for start in ["running ", "participant  bank "] {
        let line = status.lines().find(|line| line.starts_with(start));
        assert!(line.unwrap().ends_with("unknown: no leader answers"), "{status}");
    }
    let status: Value =
        serde_json::from_slice(&cluster.operate(&["status", "--json", &address]).stdout).unwrap();
    assert_eq!(status["participants"][0]["waiting_transactions"], Value::Null);
    // The survivor's table has the key, and proves nothing about others.
    search(browser, KEY);
    until_shown(browser, "result", &["Incomplete: no leader", &transactions[0]]);
    search(browser, "another key");
    until_shown(browser, "result", &["Unknown: no leader"]);

    cluster.signal(source, "-KILL");
    until_shown(browser, "condition", &["unknown"]);
    until_shown(
        browser,
        "old",
        &["this node does not answer", "s old.", &cluster.address(second)],
    );
    assert!(!browser.text().contains("of 3 nodes answer"));
    take_screenshots(browser, "unknown");
}

/// Commits a transaction of each of two clients under [`KEY`], and returns their ids.
async fn commit_under_one_key(cluster: &Processes) -> Vec<String> {
    let credentials = |role, name| {
        cluster.make_certificates(&[role, name]);
        Credentials::open(cluster.file("certificates").join(name)).unwrap()
    };
    let connect = |credentials| {
        let connector = TlsConnector::new(credentials, PlainText::Refused);
        CoordinatorClient::new(connector.channel(&cluster.address(0)).unwrap())
    };
    let own = credentials("participant", "bank");
    let bank = TestParticipant::with_certificate("bank", own.clone()).await;
    let request = v1::RegisterRequest {
        cluster: "demo".to_owned(),
        ..registration("bank", bank.address())
    };
    let mut node = connect(own);
    until_known(async || node.register(request.clone()).await)
        .await
        .unwrap();
    let mut transactions = Vec::new();
    for client in ["billing", "shop"] {
        let request = v1::SubmitRequest {
            cluster: "demo".to_owned(),
            idempotency_key: KEY.to_owned(),
            ..submit_request(new_transaction(), &[(&bank, client)])
        };
        let mut node = connect(credentials("client", client));
        let reply = until_known(async || node.submit(request.clone()).await).await;
        transactions.push(reply.unwrap().into_inner().transaction);
    }
    transactions
}

fn search(browser: &mut Chromium, text: &str) {
    browser.evaluate(&format!(
        "$('wanted').value = {}; $('search').requestSubmit()",
        json!(text)
    ));
}

/// Searches until the result is certain, which it is not during an election.
fn search_with_leader(browser: &mut Chromium, text: &str) -> String {
    let mut result = String::new();
    wait_until_blocking("a certain result", || {
        search(browser, text);
        until_shown(browser, "result", &[&format!("Search for {text}"), "As of"]);
        browser
            .evaluate("$('result').innerText")
            .as_str()
            .unwrap()
            .clone_into(&mut result);
        !result.contains("Unknown: ") && !result.contains("Incomplete: ")
    });
    result
}

fn assert_found(cluster: &Processes, browser: &mut Chromium, transactions: &[String]) {
    let (first, second) = (&transactions[0], &transactions[1]);
    let result = search_with_leader(browser, "never used");
    assert!(
        result.contains("No retained transaction has this id or key"),
        "{result}"
    );
    let result = search_with_leader(browser, first);
    assert!(
        result.contains("committed ") && !result.contains(second),
        "{result}"
    );
    let result = search_with_leader(browser, KEY);
    for part in [
        first,
        second,
        &format!("{KEY} of client billing"),
        &format!("{KEY} of client shop"),
    ] {
        assert!(result.contains(part), "{part}: {result}");
    }
    let why = |key| cluster.operate(&["why", "--key", key, "--node", &cluster.address(0)]);
    wait_until_blocking("both transactions in `unanimo why`", || {
        let found = text(&why(KEY).stdout);
        found.contains(first) && found.contains(second) && found.contains("client       shop")
    });
    wait_until_blocking("an error for an unused key", || {
        let unused = why("never used");
        unused.status.code() == Some(1) && text(&unused.stderr).contains("no transaction is retained")
    });
}

/// A node's certificate may read the status, but not the audit trail.
fn assert_commands_need_an_operator(cluster: &Processes, browser: &mut Chromium) {
    wait_until_blocking("a command", || {
        let snapshot = cluster.operate(&["snapshot", "--node", &cluster.address(0)]);
        snapshot.status.success()
    });
    let command = ["TakeSnapshot", "done, by operator/operator at node 1"];
    until_shown(browser, "commands", &command);
    let page = PageCommand::start(cluster, 0, "operator");
    until_shown(&mut Chromium::open(&page.url), "commands", &command);
    let page = PageCommand::start(cluster, 0, "node-1");
    let of_node = &mut Chromium::open(&page.url);
    until_shown(of_node, "commands-note", &["needs the role operator"]);
    assert!(!of_node.text().contains("TakeSnapshot"));
}
