//! The web page that shows the cluster, in a real browser and at every node.
//!
//! To look at it, name a folder for screenshots:
//! `UNANIMO_SCREENSHOTS=/tmp/page ./test -p unanimo-coordinator --test coordinator page`

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use serde_json::Value;
use tonic::body::Body;
use tower::ServiceExt as _;
use unanimo_coordinator::LocalPage;
use unanimo_core::Vote;
use unanimo_harness::{Authority, Chromium, eventually, wait_until_blocking};
use unanimo_proto::v1;
use unanimo_proto::v1::branch_status::State;
use unanimo_proto::v1::lock_holder::Holder;
use unanimo_transport::{Connector as _, TcpConnector, TlsConnector};

use crate::binary::Processes;
use crate::cluster::{
    SHORT_ELECTION_MS, TestCluster, TestParticipant, new_transaction, submit_request, submit_until_decided,
};
use crate::process::get;

/// `unanimo page`. Killed on drop.
pub(crate) struct PageCommand {
    process: Child,
    pub(crate) url: String,
}

impl Drop for PageCommand {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl PageCommand {
    /// `certificate` is the name of a folder that `unanimo cert` has made.
    pub(crate) fn start(cluster: &Processes, node: usize, certificate: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        command
            .arg("--certificates")
            .arg(cluster.file("certificates").join(certificate));
        command.args(["page", &cluster.address(node)]);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut process = command.spawn().unwrap();
        let mut line = String::new();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        output.read_line(&mut line).unwrap();
        let url = line.split(' ').next().unwrap().to_owned();
        Self { process, url }
    }
}

/// Takes screenshots if they are wanted.
pub(crate) fn take_screenshots(browser: &mut Chromium, name: &str) {
    if let Some(folder) = screenshot_folder() {
        browser.take_screenshots(&folder, name);
    }
}

/// Waits until the element with this id shows all of these texts.
#[track_caller]
pub(crate) fn until_shown(browser: &mut Chromium, id: &str, texts: &[&str]) {
    let mut logged = String::new();
    wait_until_blocking(&format!("{texts:?} in #{id}"), || {
        let shown = browser.evaluate(&format!("$('{id}').checkVisibility() ? $('{id}').innerText : ''"));
        let shown = shown.as_str().unwrap_or_default();
        let is_shown = texts.iter().all(|text| shown.contains(text));
        if !is_shown && shown != logged {
            eprintln!("#{id}: {shown:?}");
            shown.clone_into(&mut logged);
        }
        is_shown
    });
}

/// The folder for screenshots, which are taken only if `UNANIMO_SCREENSHOTS` is set.
fn screenshot_folder() -> Option<PathBuf> {
    let folder = PathBuf::from(std::env::var_os("UNANIMO_SCREENSHOTS")?);
    std::fs::create_dir_all(&folder).unwrap();
    Some(folder)
}

#[test]
fn the_page_fails_over_and_reports_a_killed_leader() {
    let cluster = Processes::start_changed(SHORT_ELECTION_MS, |sample| sample);
    // The page learns the other nodes from the leader, which the test then kills.
    let page = PageCommand::start(&cluster, cluster.leader(), "operator");
    let mut browser = Chromium::open(&page.url);
    let mut killed = None;
    wait_until_blocking("three nodes and their leader", || {
        let text = browser.text();
        killed = (1..=3).find(|node| text.contains(&format!("3 of 3 nodes answer, node {node} leads")));
        killed.is_some()
    });
    let killed = killed.unwrap();
    let announced = "document.querySelector('[role=status]').textContent";
    wait_until_blocking("the condition for screen readers", || {
        browser.evaluate(&format!("{announced} === document.title")) == true
    });
    cluster.signal(killed - 1, "-KILL");
    wait_until_blocking("another leader and the dead node", || {
        let text = browser.text();
        let mut others = (1..=3).filter(|node| *node != killed);
        others.any(|node| text.contains(&format!("2 of 3 nodes answer, node {node} leads")))
            && text.contains(&format!("Node {killed}\nno answer"))
            && text.contains(&format!(
                "Node {killed} at {} does not answer",
                cluster.address(killed - 1)
            ))
    });
    take_screenshots(&mut browser, "leader-killed");
    drop(page);
    wait_until_blocking("the stale-data warning", || {
        let text = browser.text();
        text.contains("No update since") && text.contains("unanimo page does not answer: start it again")
    });
    assert_eq!(browser.evaluate(announced), "demo: unknown");
    assert_incomplete_statuses_render(&mut browser);
}

/// Renders data that a cluster has only for a moment, or only with thousands of participants.
fn assert_incomplete_statuses_render(browser: &mut Chromium) {
    let elected = "{ node: 1, answers: true, role: 'leader', applied_index: 4 }";
    let behind = "{ node: 1, answers: true, role: 'leader', entries_behind: 1 }";
    let participants =
        |count| format!("showParticipants({{ status: {{ participants: [] }}, participant_count: {count} }})");
    let waiting = |census, count| {
        format!(
            "showWaiting({{ status: {{ leader: 1, waiting_transactions: {census} }}, stuck_count: {count} }})"
        )
    };
    // A leader has died in mid-interval.
    let interval = "{ from_unix_ms: 0, seconds: 5, covered_ms: 2000, committed: 200, aborted: 0, median_us: 1, p99_us: 1 }";
    let charts = |leader| {
        format!(
            "showCharts({{ decisions: [{interval}], now_unix_ms: 5000, status: {{ leader: {leader} }} }})"
        )
    };
    let (role, log, rest) = ("#nodes .mark", "#nodes dd:nth-of-type(2)", "#rest");
    for (shown, element, text) in [
        (format!("showNodes([{elected}], 1)"), role, "leader"),
        (format!("showNodes([{elected}], 1)"), log, "up to date"),
        (format!("showNodes([{elected}], null)"), log, "4 entries applied"),
        (
            format!("showNodes([{elected}], null)"),
            role,
            "leader, not ready yet",
        ),
        (format!("showNodes([{behind}], 1)"), log, "1 entry behind"),
        (participants("0"), rest, "None has registered."),
        (participants("null"), rest, "They could not be read."),
        (participants("1"), rest, "1 other: unanimo status lists it."),
        (
            waiting("null", 0),
            "#waiting",
            "Unknown: they could not be counted.",
        ),
        (waiting("{ is_complete: false }", 0), "#waiting", "Counting."),
        (
            waiting("{ is_complete: false }", 7),
            "#waiting",
            "Waiting for two seconds or longer: at least 7.",
        ),
        (charts("2"), "#rate .key", "100 committed0 abortedunknown"),
        (charts("null"), "#rate .key", "committedabortedunknown"),
    ] {
        let read = format!("{shown}; document.querySelector('{element}').textContent");
        assert_eq!(browser.evaluate(&read), text, "{shown}");
    }
    let alone = format!("summarize({{ leader: null, nodes: [{elected}] }})");
    assert_eq!(browser.evaluate(&alone), "1 of 1 node answers, no leader answers");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_waits_is_shown_with_its_cause() {
    let cluster = TestCluster::start(3).await;
    let north = TestParticipant::start(&cluster, "bank-north").await;
    let south = TestParticipant::start(&cluster, "bank-south").await;
    let page = LocalPage::bind(TcpConnector::shared(), vec![cluster.address(0)], 0);
    let page = page.await.unwrap();
    let url = page.url();
    tokio::spawn(page.serve(std::future::pending()));
    let (mut client, payer) = (cluster.coordinator(0).await, north.clone());
    tokio::spawn(async move {
        let mut pace = tokio::time::interval(Duration::from_millis(20));
        loop {
            pace.tick().await;
            // Errors are ignored, because submits fail during a leader change.
            drop(
                client
                    .submit(submit_request(new_transaction(), &[(&payer, "debit")]))
                    .await,
            );
        }
    });
    let mut browser = Chromium::open(&url);
    // A screenshot needs more samples.
    let samples = if screenshot_folder().is_some() { 8 } else { 1 };
    let drawn = format!("document.querySelectorAll('#rate [role=img] .first').length >= {samples}");
    wait_until_blocking("decisions in the chart", || browser.evaluate(&drawn) == true);
    take_screenshots(&mut browser, "healthy");

    let session = "<b>psql</b>, `process` 4711";
    south.change(|south| {
        south.vote = None;
        south.branch = Some(v1::BranchStatus {
            state: State::Executing.into(),
            since_ms: 7000,
            lock_holders: vec![v1::LockHolder {
                holder: Some(Holder::Other(session.to_owned())),
            }],
            last_error: String::new(),
        });
    });
    let client = cluster.coordinator(0).await;
    let submit = || {
        let t = new_transaction();
        let request = submit_request(t, &[(&north, "debit"), (&south, "credit")]);
        (t, submit_until_decided(&client, request))
    };
    let (mut t, mut submitted) = submit();
    wait_until_blocking("the cause", || {
        if submitted.is_finished() {
            // The transaction was aborted at its voting deadline, so the test needs a new one.
            (t, submitted) = submit();
        }
        let text = browser.text();
        // The page must escape the HTML in the session's name, because a participant could otherwise inject a
        // script.
        text.contains(&format!("{t}\tbank-south\t{session}"))
            && text.contains(&format!("waits for a lock that {session} holds"))
    });
    take_screenshots(&mut browser, "stuck");
    south.change(|south| south.vote = Some(Vote::Yes));
    submitted.await.unwrap();
    wait_until_blocking("an empty list of stuck transactions", || {
        browser.text().contains("None has waited")
    });

    // Without the secret in the URL the port serves nothing.
    let address = url.split('/').nth(2).unwrap();
    let (status, _) = get(address, "/").unwrap();
    assert!(status.contains("404"), "{status}");
    let (status, _) = get(address, "/data").unwrap();
    assert!(status.contains("404"), "{status}");
}

/// Sends a request to a node over TLS, and returns the response. Retries, because a handshake may time out on
/// a busy machine.
async fn ask(connector: &TlsConnector, address: &str, request: impl Fn() -> Request<Body>) -> Response<Body> {
    eventually("an answer", async || {
        let channel = connector.channel(address).unwrap();
        channel.oneshot(request()).await.ok()
    })
    .await
}

fn get_request(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_serves_the_page_to_operators_only() {
    let authority = Authority::new("authority");
    let cluster = TestCluster::start_with_tls(&authority).await;
    let [operator, client] = ["operator/alice", "client/billing"].map(|role| authority.connector(role));
    for index in 0..3 {
        let address = cluster.address(index);
        let document = ask(&operator, &address, || get_request("/page/")).await;
        assert_eq!(document.status(), StatusCode::OK);
        let policy = document.headers()["content-security-policy"].to_str().unwrap();
        assert!(policy.starts_with("default-src 'none'"), "{policy}");
        let redirect = ask(&operator, &address, || get_request("/page")).await;
        assert_eq!(redirect.status(), StatusCode::PERMANENT_REDIRECT);
        assert_eq!(redirect.headers()["location"], "/page/");

        eventually("the answers of all nodes", async || {
            let data = ask(&operator, &address, || get_request("/page/data")).await;
            let data = data.into_body().collect().await.ok()?.to_bytes();
            let data: Value = serde_json::from_slice(&data).ok()?;
            let nodes = data["status"]["nodes"].as_array()?;
            let all_answer = nodes.len() == 3 && nodes.iter().all(|node| node["answers"] == true);
            (all_answer && !data.to_string().contains("not complete")).then_some(())
        })
        .await;

        for path in ["/page/", "/page/data", "/page/find?text=key"] {
            let refused = ask(&client, &address, || get_request(path)).await;
            assert_eq!(refused.status(), StatusCode::FORBIDDEN);
        }
        assert_csrf_is_refused(&operator, &address).await;
    }
}

/// Cross-site request forgery: a script of any site may send an empty message as `text/plain`, and the
/// browser presents the operator's certificate.
async fn assert_csrf_is_refused(operator: &TlsConnector, address: &str) {
    for (kind, expected) in [("text/plain", "7"), ("application/grpc", "0")] {
        let request = || {
            let request = Request::post("/unanimo.v1.Admin/TakeSnapshot").header("content-type", kind);
            let message = Body::new(Full::new(Bytes::from_static(&[0; 5])));
            request.body(message).unwrap()
        };
        let answer = ask(operator, address, request).await;
        let refused = answer.headers().get("grpc-status").cloned();
        let trailers = answer.into_body().collect().await.unwrap().trailers().cloned();
        let status = refused.or_else(|| trailers?.get("grpc-status").cloned());
        assert_eq!(status.unwrap(), expected, "{kind}");
    }
}
