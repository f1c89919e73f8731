//! One node as a process: file descriptors, probes, signals and the log.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};
use tempfile::TempDir;
use tonic::transport::Channel;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use unanimo_harness::{Authority, Validity, eventually};
use unanimo_proto::v1;
use unanimo_proto::v1::admin_client::AdminClient;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;

use crate::cluster::{free_port, registration, retry_if_slow, until_known};
use crate::node_process::NodeProcess;

/// The process of a node, which is killed at the end of the test.
pub(crate) struct Node {
    pub(crate) process: NodeProcess,
    pub(crate) folder: TempDir,
    pub(crate) address: String,
}

impl Node {
    /// Starts a cluster of one node from a shell, after the given commands.
    fn start(shell: &str) -> Self {
        Self::start_with(shell, "", "")
    }

    /// As [`start`](Self::start), with further keys and peers in the configuration.
    pub(crate) fn start_with(shell: &str, keys: &str, peers: &str) -> Self {
        Self::start_at("127.0.0.1", shell, keys, peers)
    }

    /// As [`start_with`](Self::start_with), but listens on `host`, which must name this machine.
    fn start_at(host: &str, shell: &str, keys: &str, peers: &str) -> Self {
        let folder = TempDir::new().unwrap();
        let port = free_port();
        let own = if host == "[::1]" { host } else { "127.0.0.1" };
        let address = format!("{own}:{port}");
        let text = format!(
            "cluster = \"demo\"\nnode = 1\nlisten = \"{host}:{port}\"\ndata = \"{}\"\n{keys}\n\
             [[peers]]\nnode = 1\naddress = \"{address}\"\n{peers}[raft]\nlog_segment_mib = 8\n",
            folder.path().join("data").display()
        );
        let config = folder.path().join("node.toml");
        std::fs::write(&config, text).unwrap();
        let script = format!("{shell}\nexec \"$@\"");
        // SIGHUP has its default disposition, even if the tests run under `nohup`.
        let wrapper = ["env", "--default-signal=HUP", "sh", "-c", &script, "sh"];
        let process = NodeProcess::start_with(&wrapper, &config, |command| command.env_remove("RUST_LOG"));
        Self {
            folder,
            process,
            address,
        }
    }

    async fn admin(&self) -> AdminClient<Channel> {
        let address = format!("http://{}", self.address);
        eventually("a connection", async || {
            AdminClient::connect(address.clone()).await.ok()
        })
        .await
    }

    pub(crate) async fn until_it_leads(&self) {
        let mut admin = self.admin().await;
        eventually("the node leads", async || {
            let status = admin.get_status(v1::GetStatusRequest::default()).await;
            status.ok()?.into_inner().ready.then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_cannot_exhaust_file_descriptors() {
    let node = Node::start("ulimit -n 200");
    node.until_it_leads().await;
    let mut admin = node.admin().await;
    let silent: Vec<TcpStream> = (0..300)
        .map(|_| TcpStream::connect(&node.address).unwrap())
        .collect();
    node.process.until_logged("too many are open").await;
    // The node must still have descriptors for a snapshot, because a failed write would stop it.
    admin
        .take_snapshot(v1::TakeSnapshotRequest::default())
        .await
        .unwrap();
    drop(silent);
    node.until_it_leads().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_raises_its_descriptor_limit_to_the_hard_limit() {
    let node = Node::start("ulimit -S -n 100");
    node.until_it_leads().await;
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.process.id())).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files"));
    let numbers: Vec<&str> = line.unwrap().split_whitespace().skip(3).take(2).collect();
    assert_eq!(numbers[0], numbers[1], "{limits}");
    assert_ne!(numbers[0], "100");
}

/// Sends an HTTP GET. Returns the status line and the rest of the reply.
pub(crate) fn get(address: &str, path: &str) -> Option<(String, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).ok()?;
    let (status, rest) = reply.split_once("\r\n")?;
    Some((status.to_owned(), rest.to_owned()))
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_see_liveness_and_readiness() {
    let metrics = format!("127.0.0.1:{}", free_port());
    let keys = format!("metrics_address = \"{metrics}\"");
    let alone = Node::start_with("", &keys, "");
    alone.until_it_leads().await;
    let status = |path| get(&metrics, path).unwrap().0;
    for path in ["/", "/metrics", "/metrics?x=1", "/livez", "/health", "/readyz"] {
        assert_eq!(status(path), "HTTP/1.1 200 OK", "{path}");
    }
    for path in ["/ready", "/metrics/", "/favicon.ico"] {
        assert_eq!(status(path), "HTTP/1.1 404 Not Found", "{path}");
    }
    for path in ["/", "/metrics"] {
        let page = get(&metrics, path).unwrap().1;
        assert!(
            page.contains("\nunanimo_coordinator_is_leader "),
            "{path}: {page}"
        );
    }
    drop(alone);
    // A node whose peers never start.
    let others: String = [2, 3]
        .map(|node| {
            format!(
                "[[peers]]\nnode = {node}\naddress = \"127.0.0.1:{}\"\n",
                free_port()
            )
        })
        .concat();
    let _waiting = Node::start_with("", &keys, &others);
    let result = eventually("the node waits for its peers", async || {
        let result = get(&metrics, "/readyz")?;
        (!result.1.contains("this node is starting")).then_some(result)
    });
    let (status, why) = result.await;
    assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
    assert!(why.contains("has not formed or joined a cluster yet"), "{why}");
    assert_eq!(get(&metrics, "/livez").unwrap().0, "HTTP/1.1 200 OK");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_status_and_metrics_warn_of_plain_text_beyond_loopback() {
    let metrics = format!("127.0.0.1:{}", free_port());
    let keys = format!("metrics_address = \"{metrics}\"");
    // `127.1` resolves to loopback, but the node does not recognise this spelling, so it warns although no
    // other machine can reach it.
    for (host, expects_warning) in [("127.1", true), ("127.0.0.1", false)] {
        let node = Node::start_at(host, "", &format!("{keys}\nallow_plain_text = true"), "");
        node.until_it_leads().await;
        let log = node.process.until_logged("leading").await;
        let warning = "connections are neither encrypted nor authenticated";
        assert_eq!(log.contains(warning), expects_warning, "{log}");
        let mut status = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        let status = status.args(["status", "--node", &node.address]).output();
        let status = String::from_utf8(status.unwrap().stdout).unwrap();
        assert_eq!(
            status.contains("\nplain text   accepted"),
            expects_warning,
            "{status}"
        );
        let page = get(&metrics, "/metrics").unwrap().1;
        let sample = format!(
            "\nunanimo_coordinator_plain_text_accepted {}\n",
            u8::from(expects_warning)
        );
        assert!(page.contains(&sample), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_commands_refuse_plain_text_beyond_loopback() {
    const REFUSAL: &str = "plain text beyond loopback is refused";
    // `127.1` counts as another machine, as above.
    let mut exposed = Node::start_at("127.1", "", "", "");
    assert!(!exposed.process.ended().await.success());
    exposed.process.until_logged(REFUSAL).await;
    assert!(!exposed.folder.path().join("data").exists());

    let node = Node::start("");
    node.until_it_leads().await;
    let remote = node.address.replace("127.0.0.1", "127.1");
    let backup = node.folder.path().join("backup").display().to_string();
    for command in [
        &["status", &remote][..],
        &["status", "--node", &remote],
        &["transactions", "--node", &remote],
        &["backup", &backup, "--node", &remote],
    ] {
        let refused = crate::binary::unanimo(command);
        assert!(!refused.status.success(), "{refused:?}");
        assert!(format!("{refused:?}").contains(REFUSAL), "{refused:?}");
        eventually("the allowed command", async || {
            let allowed = crate::binary::unanimo(&[command, &["--allow-plain-text"]].concat());
            // With code 3 `status` has reached the node, and reports a problem such as a full disk.
            matches!(allowed.status.code(), Some(0 | 3)).then_some(())
        })
        .await;
    }
    // The node itself calls no other machine either.
    let add_node = [
        "add-node",
        "--id",
        "2",
        "--address",
        &remote,
        "--node",
        &node.address,
    ];
    eventually("the node's refusal", async || {
        let refused = crate::binary::unanimo(&add_node);
        assert!(!refused.status.success(), "{refused:?}");
        format!("{refused:?}").contains(REFUSAL).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_status_and_metrics_name_the_expiry_of_a_certificate() {
    const DAY: Duration = Duration::from_secs(86_400);
    let authority = Authority::new("authority");
    let certificates = authority.folder_for("spiffe://demo/node/1", Validity::For(DAY * 10));
    let operator = authority.folder_for("spiffe://demo/operator/alice", Validity::Always);
    let metrics = format!("127.0.0.1:{}", free_port());
    let keys = format!(
        "certificates = \"{}\"\nmetrics_address = \"{metrics}\"",
        certificates.display()
    );
    let node = Node::start_with("", &keys, "");
    eventually("the status shows the expiry", async || {
        let mut status = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        status.arg("--certificates").arg(&operator);
        let status = status.args(["status", "--node", &node.address]).output();
        let status = String::from_utf8(status.unwrap().stdout).unwrap();
        status.contains("\ncertificate  valid for 9 days\n").then_some(())
    })
    .await;
    node.process.until_logged("expires soon; renew it").await;
    eventually("the metric shows the expiry", async || {
        let page = get(&metrics, "/metrics")?.1;
        let name = "unanimo_coordinator_certificate_remaining_seconds ";
        let left = page.lines().find_map(|line| line.strip_prefix(name))?;
        let left: f64 = left.parse().unwrap();
        (left > DAY.as_secs_f64() * 9.0 && left < DAY.as_secs_f64() * 10.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_certificate_is_logged_as_expired() {
    let authority = Authority::new("authority");
    let certificates = authority.folder_for("spiffe://demo/node/1", Validity::InThePast);
    let node = Node::start_with("", &format!("certificates = \"{}\"", certificates.display()), "");
    let log = node.process.until_logged("; renew it").await;
    assert!(log.contains("of this process has expired; renew it"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn all_interfaces_report_the_same_version() {
    let metrics = format!("127.0.0.1:{}", free_port());
    let node = Node::start_with("", &format!("metrics_address = \"{metrics}\""), "");
    node.until_it_leads().await;
    let unanimo = |arguments: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_unanimo"))
            .args(arguments)
            .output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    };
    let status = node
        .admin()
        .await
        .get_status(v1::GetStatusRequest::default())
        .await;
    let v1::GetStatusReply { version, commit, .. } = status.unwrap().into_inner();
    assert_eq!(version, env!("CARGO_PKG_VERSION"));
    let both = match commit.as_str() {
        "" => version.clone(),
        commit => format!("{version} ({commit})"),
    };
    assert_eq!(unanimo(&["--version"]), format!("unanimo {both}\n"));
    let status = unanimo(&["status", "--node", &node.address]);
    assert!(status.contains(&format!("\nversion      {both}\n")), "{status}");
    let log = node.process.until_logged("leading").await;
    let first = log.lines().next().unwrap();
    assert!(first.contains(&version) && first.contains(&commit), "{first}");
    let page = get(&metrics, "/metrics").unwrap().1;
    let sample = page
        .lines()
        .find(|line| line.starts_with("unanimo_build_info{"))
        .unwrap();
    for label in [format!("version=\"{version}\""), format!("commit=\"{commit}\"")] {
        assert!(sample.contains(&label) && sample.ends_with(" 1"), "{sample}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sighup_reloads_the_configuration_and_the_node_keeps_running() {
    // The second node starts with SIGHUP ignored, as under `nohup`.
    for shell in ["", "trap '' HUP"] {
        let mut node = Node::start(shell);
        node.until_it_leads().await;
        let file = node.folder.path().join("node.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, format!("{text}[limits]\nmembers = 5\n")).unwrap();
        for signals in 1..=2 {
            node.process.signal("-HUP");
            eventually("a reload", async || {
                let reloads = node.process.log().matches("configuration on SIGHUP").count();
                (reloads == signals).then_some(())
            })
            .await;
        }
        node.process.until_logged("limits.members = 5").await;
        node.until_it_leads().await;
        node.process.signal("-TERM");
        assert!(node.process.ended().await.success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_names_the_absolute_data_folder() {
    // `$4` is the configuration file.
    let node = Node::start(r#"cd "${4%/*}"; export UNANIMO_DATA=relative"#);
    let folder = node.folder.path().canonicalize().unwrap().join("relative");
    node.process
        .until_logged(&format!("data={}", folder.display()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_signal_kills_a_node_that_is_stopping() {
    // After one signal the node would wait five seconds for the call in flight.
    let ended = retry_if_slow(Duration::from_secs(5), signal_twice).await;
    assert_eq!(ended.signal(), Some(15));
}

/// Sends two signals to a node with a call in flight. Returns the time between them, and the node's exit
/// status.
async fn signal_twice() -> (Duration, ExitStatus) {
    let mut node = Node::start("");
    node.until_it_leads().await;
    let channel = Channel::from_shared(format!("http://{}", node.address)).unwrap();
    let mut reflection = ServerReflectionClient::new(channel.connect().await.unwrap());
    let question = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let questions = stream::iter([question]).chain(stream::pending());
    let mut answers = reflection
        .server_reflection_info(questions)
        .await
        .unwrap()
        .into_inner();
    answers.message().await.unwrap();
    let begun = Instant::now();
    node.process.signal("-TERM");
    node.process.until_logged("stopping on a signal").await;
    node.process.signal("-TERM");
    (begun.elapsed(), node.process.ended().await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_is_plain_text_or_json_in_a_file_and_an_empty_rust_log_silences_nothing() {
    let node = Node::start("export RUST_LOG=");
    let log = node.process.until_logged("leading").await;
    assert!(log.contains(" INFO ") && !log.contains('\x1b'), "{log:?}");
    drop(node);
    let node = Node::start_with(
        "export RUST_LOG=warn,unanimo=info,no=such=filter",
        "log_format = \"json\"",
        "",
    );
    let log = node.process.until_logged("leading").await;
    let whole = &log[..=log.rfind('\n').unwrap()];
    let lines: Vec<serde_json::Value> = whole
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    for line in &lines {
        assert!(
            line["timestamp"].is_string() && line["level"].is_string(),
            "{line}"
        );
    }
    // The malformed filter is reported, and the default applies.
    let has_logged = |text: &str| {
        lines
            .iter()
            .any(|line| line["message"].as_str().unwrap().contains(text))
    };
    assert!(
        has_logged("RUST_LOG cannot be used") && has_logged("unanimo starts"),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ipv4_wildcard_that_registers_over_ipv6_is_logged() {
    let participant = TcpListener::bind("[::1]:0").expect("this test needs IPv6 on the loopback interface");
    let address = format!("0.0.0.0:{}", participant.local_addr().unwrap().port());
    let node = Node::start_at("[::1]", "", "", "");
    node.until_it_leads().await;
    let client = CoordinatorClient::connect(format!("http://{}", node.address))
        .await
        .unwrap();
    until_known(async || {
        let request = v1::RegisterRequest {
            cluster: "demo".to_owned(),
            ..registration("bank", &address)
        };
        client.clone().register(request).await.map(drop)
    })
    .await
    .unwrap();
    node.process.until_logged("listen on [::]").await;
}

/// A shell command that makes `"$@"` obey file permissions, even if it runs as root.
pub(crate) const ENFORCE_PERMISSIONS: &str =
    r#"[ "$(id -u)" != 0 ] || set -- setpriv --bounding-set=-dac_override,-dac_read_search "$@""#;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_in_a_folder_whose_parent_it_cannot_list() {
    // `$4` is the configuration file.
    let prepare = r#"mkdir "${4%/*}/data"; chmod u-r "${4%/*}""#;
    let node = Node::start(&format!("{prepare}\n{ENFORCE_PERMISSIONS}"));
    node.until_it_leads().await;
    // Restores the read permission, without which only root could remove the folder.
    std::fs::set_permissions(node.folder.path(), std::fs::Permissions::from_mode(0o700)).unwrap();
}

#[tokio::test]
async fn a_node_without_a_cluster_to_join_logs_the_remedy() {
    let node = Node::start_with("", "join = true", "");
    node.process.until_logged("set `join = false` to form one").await;
}

#[tokio::test]
async fn a_node_that_starts_at_another_address_logs_the_listed_one() {
    let mut former = Node::start("");
    former.until_it_leads().await;
    former.process.kill();
    let data = former.folder.path().join("data");
    let moved = Node::start(&format!("export UNANIMO_DATA='{}'", data.display()));
    let log = moved.process.until_logged("leading").await;
    let warning = log
        .lines()
        .find(|line| line.contains("lists this node at another address"));
    assert!(
        warning.is_some_and(|line| line.contains(&former.address)),
        "{log}"
    );
}
