//! The commands of the `unanimo` program.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use tempfile::TempDir;
use unanimo_harness::wait_until_blocking;

use crate::cluster::{SHORT_ELECTION_MS, free_port};
use crate::node_process::NodeProcess;

/// Three node processes with TLS. They use the sample configurations, but other ports.
pub(crate) struct Processes {
    nodes: Vec<NodeProcess>,
    folder: TempDir,
    ports: Vec<u16>,
    /// The range of the election timeout in milliseconds.
    election_ms: (u64, u64),
}

/// Runs the program to completion.
pub(crate) fn unanimo(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_unanimo"))
        .args(arguments)
        .output()
        .unwrap()
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

impl Processes {
    fn start() -> Self {
        Self::start_with(SHORT_ELECTION_MS)
    }

    fn start_with(election_ms: (u64, u64)) -> Self {
        Self::start_changed(election_ms, |sample| sample)
    }

    /// As [`start_with`](Self::start_with), with a change in each configuration.
    pub(crate) fn start_changed(election_ms: (u64, u64), change: fn(String) -> String) -> Self {
        let folder = TempDir::new().unwrap();
        let ports = vec![free_port(), free_port(), free_port()];
        let mut this = Self {
            folder,
            ports,
            nodes: Vec::new(),
            election_ms,
        };
        this.make_certificates(&["init", "--cluster", "demo"]);
        for node in 1..=3 {
            this.configure(node, &format!("node{node}.toml"), change);
            let child = NodeProcess::start(&this.file(&format!("node{node}.toml")));
            this.nodes.push(child);
        }
        // On a slow machine the first leader records the settings only after it has begun to lead. Until then
        // the cluster has no audit trail, and a successor would first wait for all members.
        wait_until_blocking("the identity of the cluster", || {
            (0..3).all(|index| this.status(index).contains(", identity "))
        });
        this
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn make_certificates(&self, arguments: &[&str]) {
        let folder = self.file("certificates").display().to_string();
        let made = unanimo(&[&["cert"], arguments, &["--folder", &folder]].concat());
        assert!(made.status.success(), "{}", text(&made.stderr));
    }

    /// Runs a command with the operator's certificate.
    pub(crate) fn operate(&self, arguments: &[&str]) -> Output {
        self.operator_command(arguments).output().unwrap()
    }

    /// Builds the command that [`operate`](Self::operate) runs, without running it.
    pub(crate) fn operator_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        command
            .arg("--certificates")
            .arg(self.file("certificates/operator"))
            .args(arguments);
        command
    }

    /// Writes a sample configuration with this test's ports and folder.
    fn configure(&self, node: usize, name: &str, change: impl FnOnce(String) -> String) {
        let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("config/node{node}.toml"));
        let mut text = std::fs::read_to_string(sample).unwrap();
        for (index, port) in self.ports.iter().enumerate() {
            text = text.replace(
                &format!("127.0.0.1:710{}", index + 1),
                &format!("127.0.0.1:{port}"),
            );
        }
        let data = format!("\"{}/node", self.folder.path().display());
        text = text.replace("\"unanimo-data/node", &data);
        let certificates = format!("\"{}/certificates/", self.folder.path().display());
        text = text.replace("\"certificates/", &certificates);
        let (shortest, longest) = self.election_ms;
        text = text.replace("election_min_ms = 300", &format!("election_min_ms = {shortest}"));
        text = text.replace("election_max_ms = 600", &format!("election_max_ms = {longest}"));
        std::fs::write(self.file(name), change(text)).unwrap();
    }

    pub(crate) fn address(&self, index: usize) -> String {
        format!("127.0.0.1:{}", self.ports[index])
    }

    fn status(&self, index: usize) -> String {
        text(&self.operate(&["status", "--node", &self.address(index)]).stdout)
    }

    /// Sends a command to the leader, with retries if the leader changes.
    fn run_on_leader(&self, command: &str, arguments: &[&str]) {
        wait_until_blocking(command, || {
            let address = self.address(self.leader());
            let output = self.operate(&[&[command, "--node", &address], arguments].concat());
            eprintln!("{command}: {}", text(&output.stderr));
            output.status.success()
        });
    }

    /// Sends a signal, such as `-TERM`, to a node.
    pub(crate) fn signal(&self, index: usize, signal: &str) {
        self.nodes[index].signal(signal);
    }

    pub(crate) fn leader(&self) -> usize {
        let mut leader = 0;
        wait_until_blocking("an election", || {
            match (0..self.ports.len()).find(|index| self.status(*index).contains("(leader, term")) {
                Some(found) => {
                    leader = found;
                    true
                }
                None => false,
            }
        });
        leader
    }
}

#[test]
fn four_commands_form_a_cluster_with_tls_that_operators_can_inspect_and_change() {
    let mut cluster = Processes::start();
    let leader = cluster.leader();
    wait_until_blocking("a status with the cluster and its members", || {
        let status = cluster.status(leader);
        let lines = [
            "cluster      demo",
            "member       1 at",
            "member       2 at",
            "member       3 at",
            "(voter)",
        ];
        let missing = lines.iter().find(|line| !status.contains(**line));
        if let Some(line) = missing {
            eprintln!("{line} is missing: {status}");
        }
        missing.is_none()
    });
    // Retried, because the node with the snapshot may lose the leadership before the status is read.
    wait_until_blocking("the snapshot", || {
        cluster.run_on_leader("snapshot", &[]);
        let status = cluster.status(cluster.leader());
        status.contains("cluster      demo") && !status.contains("snapshot 0,")
    });
    let any = cluster.address(leader);
    wait_until_blocking("the refusal of a client without TLS", || {
        let refused = unanimo(&["status", "--node", &any]);
        assert!(!refused.status.success());
        text(&refused.stderr).contains("accepts TLS only")
    });
    wait_until_blocking("the snapshot in the audit trail", || {
        let trail = text(&cluster.operate(&["audit", "--json", "--node", &any]).stdout);
        let mut entries = trail.lines().map(|line| serde_json::from_str(line).unwrap());
        entries.any(|entry: serde_json::Value| {
            (&entry["command"], &entry["result"], &entry["caller"])
                == (
                    &"TakeSnapshot".into(),
                    &"done".into(),
                    &"operator/operator".into(),
                )
        })
    });
    // The command finds the leader through any node.
    let successor = (cluster.leader() + 1) % 3;
    let (to, address) = ((successor + 1).to_string(), cluster.address(successor));
    wait_until_blocking("the transfer", || {
        cluster.leader() == successor || {
            cluster.operate(&["transfer-leader", "--node", &address, "--to", &to]);
            false
        }
    });
    // SIGTERM stops a node gracefully, and the others continue.
    cluster.signal(successor, "-TERM");
    let ended = cluster.nodes[successor].wait();
    assert!(ended.success(), "{ended}");
    let next = cluster.leader();
    assert_ne!(next, successor);
    let any = cluster.address(next);
    wait_until_blocking("a status that names the stopped node", || {
        let output = cluster.operate(&["status", "--json", &any]);
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        output.status.code() == Some(3) && status["nodes"][successor]["answers"] == false
    });
    wait_until_blocking("a list of transactions", || {
        let output = cluster.operate(&["transactions", "--stuck", "--node", &any]);
        output.status.success() && text(&output.stdout) == "none\n"
    });
}

#[test]
fn a_leader_whose_process_dies_is_replaced_without_waiting_for_a_timeout() {
    const ELECTION_MIN_MS: u64 = 10_000;
    // Some failovers may be slow: if a forced write takes longer than the delay that staggers the candidates,
    // the Raft vote may split, and the next election waits for the timeout.
    let immediate = (0..48).filter(|_| {
        let took = failover_time((ELECTION_MIN_MS, 2 * ELECTION_MIN_MS));
        eprintln!("failover took {took:?}");
        took < Duration::from_millis(ELECTION_MIN_MS)
    });
    assert_eq!(
        immediate.take(4).count(),
        4,
        "at least 4 of 48 failovers beat the election timeout"
    );
}

/// The time without a leader after the leader of a new cluster is killed.
fn failover_time(election_ms: (u64, u64)) -> Duration {
    let mut cluster = Processes::start_with(election_ms);
    let mut leader = 0;
    // Followers learn of the leader from its first message.
    wait_until_blocking("all nodes know the leader", || {
        leader = cluster.leader();
        let named = format!("leader       {}", leader + 1);
        (0..3).all(|index| cluster.status(index).contains(&named))
    });
    let killed_at = Instant::now();
    cluster.nodes[leader].kill();
    wait_until_blocking("another leader", || {
        (0..3).any(|index| index != leader && cluster.status(index).contains("(leader, term"))
    });
    killed_at.elapsed()
}

#[test]
fn a_node_can_be_replaced_by_a_new_one_under_a_new_id() {
    let mut cluster = Processes::start();
    let leader = cluster.leader();
    let lost = (leader + 1) % 3;
    cluster.nodes[lost].kill();
    // The replacement node joins with a new id, certificate and data folder.
    let port = free_port();
    cluster.make_certificates(&["node", "4"]);
    cluster.configure(1, "node4.toml", |sample| {
        sample
            .replacen("node = 1\nlisten", "node = 4\nlisten", 1)
            .replacen(
                &format!("listen = \"127.0.0.1:{}\"", cluster.ports[0]),
                &format!("listen = \"127.0.0.1:{port}\""),
                1,
            )
            .replace("/node1\"", "/node4\"")
            .replace("/node-1\"", "/node-4\"")
            .replace("join = false", "join = true")
            .replace(
                "[raft]",
                &format!("[[peers]]\nnode = 4\naddress = \"127.0.0.1:{port}\"\n[raft]"),
            )
    });
    // A cluster that has lost one of three nodes needs no recovery. The other nodes accept TLS only, so the
    // command has to present a certificate.
    let [from, new] = [lost + 1, 4].map(|node| cluster.file(&format!("node{node}.toml")));
    let (from, new) = (from.display().to_string(), new.display().to_string());
    let recovered = unanimo(&["recover", "--accept-loss", "--from", &from, "--config", &new]);
    let refused = text(&recovered.stderr);
    assert!(refused.contains("the cluster is not lost"), "{refused}");
    let newcomer = NodeProcess::start(&cluster.file("node4.toml"));
    cluster.nodes.push(newcomer);
    // The test lists the port before it adds the node, because the node may become the leader as soon as it
    // is a member.
    cluster.ports.push(port);
    let own = format!("127.0.0.1:{port}");
    wait_until_blocking("the new node answers", || {
        cluster.operate(&["status", "--node", &own]).status.success()
    });
    cluster.run_on_leader("add-node", &["--id", "4", "--address", &own]);
    let lost_id = (lost + 1).to_string();
    cluster.run_on_leader("remove-node", &["--id", &lost_id]);
    wait_until_blocking("the new node votes", || {
        cluster
            .status(cluster.leader())
            .contains(&format!("{own} (voter)"))
    });
    wait_until_blocking("the lost node is removed", || {
        let status = cluster.status(cluster.leader());
        status.contains("cluster      demo")
            && !status.contains(&format!("{} (voter)", cluster.address(lost)))
    });
    // An id is never reused.
    wait_until_blocking("the refusal of a used id", || {
        let address = cluster.address(cluster.leader());
        let again = cluster.operate(&[
            "add-node",
            "--node",
            &address,
            "--id",
            &lost_id,
            "--address",
            &own,
        ]);
        assert!(!again.status.success());
        text(&again.stderr).contains("before")
    });
}

#[test]
fn errors_name_the_cause_and_set_the_exit_code() {
    let cluster = Processes {
        folder: TempDir::new().unwrap(),
        ports: vec![free_port(), free_port(), free_port()],
        nodes: Vec::new(),
        election_ms: SHORT_ELECTION_MS,
    };
    cluster.configure(1, "bad.toml", |sample| {
        sample.replace("heartbeat_ms = 100", "heartbeat_ms = 1000")
    });
    let bad = cluster.file("bad.toml").display().to_string();
    let cases: [(&[&str], &[&str]); 6] = [
        (
            &["serve", "--config", "no/such.toml"],
            &["no/such.toml", "cannot read"],
        ),
        (
            &["serve", "--config", &bad],
            &["bad.toml", "raft.heartbeat_ms", "1 to 349"],
        ),
        (&["status", "--node", "nowhere"], &["nowhere"]),
        (&["serve"], &["--config"]),
        (
            &["transactions", "--node", "nowhere", "--participant", ""],
            &["--participant"],
        ),
        (
            &["transactions", "--node", "nowhere", "--stuck", "--since", "1h"],
            &["--since", "--stuck"],
        ),
    ];
    for (arguments, expected_texts) in cases {
        let output = unanimo(arguments);
        assert!(!output.status.success(), "{arguments:?}");
        let error = text(&output.stderr);
        for word in expected_texts {
            assert!(error.contains(word), "{arguments:?}: {error}");
        }
    }
}

/// Writes a script through a shell. If this process had the file open for writing while another test forks,
/// running the script would fail (`ETXTBSY`).
fn write_script(path: &Path, line: &str) {
    let write = "printf '#!/bin/sh\\n%s\\n' \"$1\" >\"$2\" && chmod +x \"$2\"";
    let mut shell = Command::new("sh");
    let written = shell.args(["-c", write, "sh", line]).arg(path).status().unwrap();
    assert!(written.success());
}

#[test]
fn message_commands_run_unanimo_messages_with_all_their_arguments() {
    let folder = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [own, elsewhere] = ["own", "elsewhere"].map(|name| folder.path().join(name));
    std::fs::create_dir(&own).unwrap();
    std::fs::create_dir(&elsewhere).unwrap();
    std::fs::hard_link(env!("CARGO_BIN_EXE_unanimo"), own.join("unanimo")).unwrap();
    let run = |arguments: &[&str]| {
        let mut command = Command::new(own.join("unanimo"));
        let output = command.args(arguments).env("PATH", &elsewhere).output().unwrap();
        (output.status.code(), text(&output.stdout), text(&output.stderr))
    };
    let (code, _, error) = run(&["messages", "list"]);
    assert_eq!(code, Some(1), "{error}");
    assert!(error.contains("build it with `cargo build"), "{error}");

    write_script(&elsewhere.join("unanimo-messages"), "echo \"$@\"; exit 7");
    let (code, output, _) = run(&["relay", "--help", "--source", "shop"]);
    assert_eq!((code, output.as_str()), (Some(7), "relay --help --source shop\n"));
    write_script(&own.join("unanimo-messages"), "echo \"beside it: $*\"");
    let (code, output, _) = run(&["messages", "retry", "--all"]);
    assert_eq!((code, output.as_str()), (Some(0), "beside it: retry --all\n"));
    let (_, _, error) = run(&["--certificates", "operator", "relay"]);
    assert!(
        error.contains("does not accept --certificates or --roles"),
        "{error}"
    );
}

/// The reply to `GET /metrics`, if there is one.
fn scrape_metrics(address: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).ok()?;
    reply.starts_with("HTTP/1.1 200").then_some(reply)
}

#[test]
fn a_node_serves_every_documented_metric_and_names_a_port_in_use() {
    let folder = TempDir::new().unwrap();
    let (port, address) = (free_port(), format!("127.0.0.1:{}", free_port()));
    let config = folder.path().join("node.toml");
    let serve_metrics_at = |address: &str| {
        let text = format!(
            "cluster = \"demo\"\nnode = 1\nlisten = \"127.0.0.1:{port}\"\nmetrics_address = \"{address}\"\n\
             data = \"{}\"\n[[peers]]\nnode = 1\naddress = \"127.0.0.1:{port}\"\n[raft]\nlog_segment_mib = 8\n",
            folder.path().join("data").display()
        );
        std::fs::write(&config, text).unwrap();
    };
    // The second start does not reuse this port, because a child process of another test may hold the
    // listener until its `exec`.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().to_string();
    serve_metrics_at(&taken);
    let refused = unanimo(&["serve", "--config", config.to_str().unwrap()]);
    assert!(!refused.status.success());
    let error = text(&refused.stderr);
    assert!(
        error.contains(&taken) && error.contains("metrics_address"),
        "{error}"
    );
    serve_metrics_at(&address);
    let _running = NodeProcess::start(&config);
    let mut page = String::new();
    wait_until_blocking("the node leads", || {
        page = scrape_metrics(&address).unwrap_or_default();
        page.contains("\nunanimo_coordinator_is_leader 1\n")
    });
    let operations = concat!(
        include_str!("../../../docs/reference/metrics.md"),
        include_str!("../../../docs/reference/participant-metrics.md")
    );
    let named = operations.split('`').skip(1).step_by(2);
    let named: Vec<&str> = named
        .map(|text| text.split('{').next().unwrap_or_default())
        .filter(|name| name.starts_with("unanimo_coordinator_"))
        .collect();
    assert!(named.len() > 10, "{named:?}");
    for name in named {
        let sample = |line: &str| line.starts_with(name) && !line.starts_with('#');
        assert!(page.contains(&format!("# HELP {name} ")), "{name}: {page}");
        assert!(page.lines().any(sample), "{name}: {page}");
    }
    // Other tests compare these manuals with the metrics of participants, relays and consumers.
    let of_others: BTreeSet<&str> = [
        operations,
        include_str!("../../../docs/reference/message-metrics.md"),
    ]
    .into_iter()
    .flat_map(|manual| manual.split(|c: char| !is_name_character(c)))
    .filter(|name| !name.starts_with("unanimo_coordinator_"))
    .collect();
    for monitoring in [
        include_str!("../../../deploy/monitoring/alerts.yml"),
        include_str!("../../../deploy/monitoring/dashboard.json"),
    ] {
        let words = monitoring.split(|c: char| !is_name_character(c));
        let named: BTreeSet<&str> = words
            .filter(|word| word.starts_with("unanimo_") || word.starts_with("process_"))
            .map(|name| {
                let mut series = ["_bucket", "_sum", "_count"].into_iter();
                series.find_map(|end| name.strip_suffix(end)).unwrap_or(name)
            })
            .collect();
        assert!(named.len() > 15, "{named:?}");
        for name in named {
            let is_served = page.contains(&format!("# HELP {name} "));
            assert!(is_served || of_others.contains(name), "{name}: {page}");
        }
    }
}

/// Whether this character is valid in a metric name.
fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}
