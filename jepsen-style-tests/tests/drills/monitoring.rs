//! The alert rules and the dashboard in `deploy/monitoring`, on a Prometheus server that scrapes three
//! coordinators and two banks.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bank_transfer::CLUSTER;
use bank_transfer::cluster::alerts::alerts_in;
use reference_bank::BankName;
use serde_json::Value;
use tokio::time::sleep;
use unanimo_client::Client;
use unanimo_harness::{
    NodeConfig, PortBlock, Processes, Program, PrometheusServer, SmallDisk, coordinator_arguments,
    eventually, participant_arguments,
};

use crate::PROGRAM;
use crate::fail_stop::{open_accounts, transfers};

const RULES: &str = include_str!("../../../deploy/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../deploy/monitoring/dashboard.json");
const RUNBOOK: &str = include_str!("../../../docs/operations/runbook.md");

/// Timeout of each wait: longer than a rule's threshold plus a stall of the machine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for alerts to clear after the faults. Each stall of the machine may cause an alert, because the
/// rules are accelerated.
const CLEAR_TIMEOUT: Duration = Duration::from_secs(300);
/// Two rule evaluation intervals. An alert that first fires after this time is not caused by the start of the
/// processes.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// If a few transfers and a query take longer than this, the machine has stalled, which may cause alerts.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);
/// The period for which a healthy cluster must fire no alert. Rules about these processes fire after at most
/// five minutes, which [`accelerated`] reduces to five seconds.
const SILENCE: Duration = Duration::from_secs(8);

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];
/// The number of processes. In the port block, their server ports come first and their metrics ports next.
const PROCESSES: u16 = 5;

/// The shipped rules, sped up: each `for:` and each range gets the next smaller unit, such as seconds for
/// minutes. Thresholds are unchanged.
fn accelerated(rules: &str) -> String {
    let accelerate = |word: &str| {
        let (number, rest) = word.split_at(word.find(|c: char| !c.is_ascii_digit())?);
        let units = [("w", "d"), ("d", "h"), ("h", "m"), ("m", "s"), ("s", "ms")];
        let mut known = units.into_iter();
        let (rest, smaller) = known.find_map(|(unit, smaller)| Some((rest.strip_prefix(unit)?, smaller)))?;
        let is_duration = !number.is_empty() && rest.starts_with(['\n', ']']);
        is_duration.then(|| format!("{number}{smaller}{rest}"))
    };
    let words = rules.split_inclusive([' ', '[']);
    words
        .map(|word| accelerate(word).unwrap_or_else(|| word.to_owned()))
        .collect()
}

fn metrics_address(ports: &PortBlock, index: u16) -> String {
    ports.address(PROCESSES + index)
}

fn start(processes: &mut Processes<&'static str>, role: &'static str, arguments: Vec<String>) {
    let program = Program {
        executable: PROGRAM.into(),
        arguments,
    };
    processes.set_program(role, program);
    processes.start(role).unwrap();
}

/// Starts three coordinators, which wait a minute for votes, and two banks.
fn start_all(folder: &Path, ports: &PortBlock) -> Processes<&'static str> {
    let mut processes = Processes::new(folder);
    let coordinators = [0, 1, 2].map(|index| ports.address(index));
    for (role, index) in NODES.into_iter().zip(0..) {
        let mut settings = toml::toml! {
            [limits]
            voting_timeout_ms = 60000
            [raft]
            log_segment_mib = 8
        };
        settings.insert("metrics_address".to_owned(), metrics_address(ports, index).into());
        let config = NodeConfig {
            cluster: CLUSTER,
            node: u64::from(index) + 1,
            listen: &ports.address(index),
            data: &processes.data(role),
            peers: (1..).zip(coordinators.clone()).collect(),
            settings,
        };
        let config = processes.write_config(role, config).unwrap();
        start(&mut processes, role, coordinator_arguments(&config));
    }
    for (bank, index) in BankName::ALL.into_iter().zip(3..) {
        let role = bank.as_str();
        let (listen, data) = (ports.address(index), processes.data(role));
        let mut arguments = participant_arguments("bank", role, &listen, &coordinators, &data);
        arguments.extend(["--metrics".to_owned(), metrics_address(ports, index)]);
        start(&mut processes, role, arguments);
    }
    processes
}

/// The `data` field of the Prometheus API's reply.
fn api_get(prometheus: &PrometheusServer, path: &str) -> Option<Value> {
    let reply = prometheus.get(&format!("/api/v1/{path}"))?;
    let mut reply: Value = serde_json::from_str(&reply).unwrap();
    Some(reply["data"].take())
}

/// The series that match an expression.
fn query(prometheus: &PrometheusServer, expression: &str) -> Option<Vec<Value>> {
    let encoded = expression.bytes().map(|byte| format!("%{byte:02X}"));
    let mut found = api_get(
        prometheus,
        &format!("query?query={}", encoded.collect::<String>()),
    )?;
    match found["result"].take() {
        Value::Array(series) => Some(series),
        _ => None,
    }
}

/// The alerts that fire, each as its name followed by the node, participant or instance that it concerns.
fn firing(prometheus: &PrometheusServer) -> BTreeSet<String> {
    alerts_in(prometheus, &["firing"]).unwrap()
}

/// Waits until each of these alerts has fired.
async fn until_fired(prometheus: &PrometheusServer, alerts: &[&str]) {
    let deadline = Instant::now() + TIMEOUT;
    let mut missing: BTreeSet<String> = alerts.iter().map(|alert| (*alert).to_owned()).collect();
    while !missing.is_empty() {
        let firing = firing(prometheus);
        missing.retain(|alert| !firing.contains(alert));
        assert!(
            Instant::now() < deadline,
            "{missing:?} did not fire; firing: {firing:?}"
        );
        sleep(Duration::from_millis(100)).await;
    }
    let reply_text = api_get(prometheus, "alerts").unwrap().to_string();
    assert!(!reply_text.contains("error expanding template"), "{reply_text}");
}

/// Runs transfers until no alert has fired for a while. An alert that fires after the cluster has settled
/// fails the test, unless the machine has stalled, which is enough to trigger the accelerated rules.
async fn stay_silent_under_load(prometheus: &PrometheusServer, client: &Client) {
    let deadline = Instant::now() + TIMEOUT;
    let (mut silent_since, mut slowest) = (Instant::now(), Duration::ZERO);
    let mut begun = Instant::now();
    while silent_since.elapsed() < SILENCE {
        transfers(client, 8).await;
        let firing = firing(prometheus);
        // The measured time includes the sleep at the end of the previous round.
        slowest = slowest.max(begun.elapsed());
        begun = Instant::now();
        if !firing.is_empty() {
            let unscraped = query(prometheus, "min_over_time(up[5s]) == 0").unwrap();
            let has_cause =
                silent_since.elapsed() < SETTLE_TIME || slowest > STALL_THRESHOLD || !unscraped.is_empty();
            assert!(
                has_cause && Instant::now() < deadline,
                "{firing:?} fire in a healthy cluster"
            );
            (silent_since, slowest) = (Instant::now(), Duration::ZERO);
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until no alert fires for a while, after a fault.
async fn until_silent(prometheus: &PrometheusServer) {
    let deadline = Instant::now() + CLEAR_TIMEOUT;
    let mut silent_since = Instant::now();
    while silent_since.elapsed() < SILENCE {
        let firing = firing(prometheus);
        if !firing.is_empty() {
            silent_since = Instant::now();
        }
        assert!(Instant::now() < deadline, "{firing:?} fire in a healthy cluster");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Checks that the server could evaluate each rule.
fn check_rules(prometheus: &PrometheusServer) {
    let found = api_get(prometheus, "rules").unwrap();
    let rules = found["groups"][0]["rules"].as_array().unwrap();
    assert!(rules.len() > 15, "{found}");
    for rule in rules {
        assert_eq!(rule["health"], "ok", "{rule}");
    }
}

/// Checks that each graph of the dashboard has data, except graphs that only show failures.
async fn check_dashboard(prometheus: &PrometheusServer) {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let expressions: Vec<&str> = targets.map(|target| target["expr"].as_str().unwrap()).collect();
    assert!(expressions.len() > 20, "{expressions:?}");
    for expression in expressions {
        let expression = expression
            .replace("$__rate_interval", "10s")
            .replace("$instance", ".*");
        eventually(&expression, async || {
            let series = query(prometheus, &expression)?;
            (!series.is_empty() || expression.ends_with("> 0")).then_some(())
        })
        .await;
    }
}

#[test]
fn alerts_fire_when_metrics_are_missing() {
    let cases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring/alerts-test.yml");
    let tested = Command::new("promtool")
        .args(["test", "rules"])
        .arg(cases)
        .output();
    let tested = tested.unwrap();
    assert!(tested.status.success(), "{tested:?}");
}

#[test]
fn the_runbook_has_the_sections_that_alerts_name() {
    let mut before: Vec<&str> = RULES.split("\" in docs/operations/runbook.md").collect();
    before.pop();
    assert!(before.len() > 5, "{before:?}");
    for text in before {
        let (_, section) = text.rsplit_once('"').unwrap();
        assert!(RUNBOOK.contains(&format!("\n## {section}\n")), "{section}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn alerts_fire_for_each_fault_and_are_silent_without_one() {
    let (disk, folder) = (SmallDisk::of_mib(1024), tempfile::tempdir().unwrap());
    let ports = PortBlock::claim().unwrap();
    let mut processes = start_all(disk.path(), &ports);
    let targets: Vec<String> = (0..PROCESSES)
        .map(|index| metrics_address(&ports, index))
        .collect();
    let folder = folder.path().join("prometheus");
    let prometheus = PrometheusServer::start(&folder, &targets, &accelerated(RULES)).unwrap();
    let banks = [3, 4].map(|index| ports.address(index));
    open_accounts([&banks[0], &banks[1]]).await;
    let coordinators = [0, 1, 2].map(|index| ports.address(index));
    let client = Client::connect(CLUSTER.parse().unwrap(), coordinators).unwrap();
    transfers(&client, 10).await;
    eventually("all processes are scraped", async || {
        let series = query(&prometheus, "up == 1")?;
        (series.len() == targets.len()).then_some(())
    })
    .await;
    stay_silent_under_load(&prometheus, &client).await;
    check_rules(&prometheus);
    check_dashboard(&prometheus).await;

    processes.kill("node-1").unwrap();
    processes.kill("south").unwrap();
    let disk_full = format!("UnanimoDiskFull {}", targets[1]);
    let expected = [
        "UnanimoNodeSilent 1",
        "UnanimoParticipantFailing bank-south",
        "UnanimoBranchInDoubt bank-north",
    ];
    let recovered = async {
        until_fired(&prometheus, &expected).await;
        // After the transfer has started, because a cluster with a low disk would refuse it.
        disk.leave_free(7);
        until_fired(&prometheus, &[&disk_full]).await;
        disk.leave_free(80);
        processes.start("node-1").unwrap();
        processes.start("south").unwrap();
    };
    // The northern bank is prepared and waits, because the southern one cannot vote until it is restarted.
    tokio::join!(transfers(&client, 1), recovered);
    until_silent(&prometheus).await;
    processes.kill_together(&NODES).unwrap();
    until_fired(&prometheus, &["UnanimoNoLeader "]).await;
}
