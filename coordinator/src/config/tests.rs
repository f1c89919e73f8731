//! Tests of configuration files, and of the environment variables that replace their values.

use std::ffi::OsString;

use unanimo_transport::PlainText;

use super::*;

const SAMPLE: &str = include_str!("../../config/node1.toml");
const CERTIFICATES: &str = "certificates = \"certificates/node-1\"";

fn refused(text: &str) -> String {
    Config::parse(text, Path::new("node1.toml"))
        .unwrap_err()
        .to_string()
}

fn sample_with(from: &str, to: &str) -> String {
    assert!(SAMPLE.contains(from), "the sample configuration lacks {from}");
    SAMPLE.replace(from, to)
}

#[test]
fn the_samples_are_accepted_and_agree() {
    let samples = [
        SAMPLE,
        include_str!("../../config/node2.toml"),
        include_str!("../../config/node3.toml"),
    ];
    let configs: Vec<Config> = samples
        .iter()
        .map(|text| Config::parse(text, Path::new("node.toml")).unwrap())
        .collect();
    for (index, config) in configs.iter().enumerate() {
        assert_eq!(config.node, NodeId(index as u64 + 1));
        assert_eq!(
            (&config.cluster, &config.peers),
            (&configs[0].cluster, &configs[0].peers)
        );
        assert_eq!(config.listen, config.address());
        // The folder that `unanimo cert init` makes for this node.
        let certificates = PathBuf::from(format!("certificates/node-{}", config.node.0));
        let plain_text = PlainText::Refused;
        let tls = TlsConfig::On {
            certificates,
            plain_text,
        };
        assert_eq!(config.tls, tls);
        assert_eq!(config.limits, LimitsConfig::default());
        assert_eq!(config.raft, RaftConfig::default());
        assert_eq!(config.retention, RetentionConfig::default());
        assert_eq!(config.roles, RoleTable::new(config.cluster.clone()));
    }
}

#[test]
fn a_bad_value_is_refused_with_the_file_the_key_and_the_allowed_values() {
    let cases = [
        (
            sample_with("cluster = \"demo\"", "cluster = \"De mo\""),
            "key cluster",
            "a-z",
        ),
        (
            sample_with("cluster = \"demo\"", ""),
            "key cluster",
            "it is missing",
        ),
        (
            sample_with("node = 1\nlisten", "node = 9\nlisten"),
            "key peers",
            "not among the peers (1, 2, 3)",
        ),
        (
            sample_with("node = 1\nlisten", "node = \"one\"\nlisten"),
            "key node",
            "expected a whole number",
        ),
        (
            sample_with("listen = \"127.0.0.1:7101\"", "listen = \"7101\""),
            "key listen",
            "host:port",
        ),
        (
            sample_with("address = \"127.0.0.1:7103\"", "address = \"127.0.0.1\""),
            "key peers[3].address: \"127.0.0.1\"",
            "names no port",
        ),
        (sample_with("listen =", "lisen ="), "lisen", "expected one of"),
        (
            sample_with(
                "# metrics_address = \"127.0.0.1:9101\"",
                "metrics_address = \"9101\"",
            ),
            "metrics_address",
            "invalid socket address",
        ),
        (
            sample_with("# log_format = \"json\"", "log_format = \"xml\""),
            "log_format",
            "expected `text` or `json`",
        ),
        (
            sample_with("# tls = \"offered\"", "tls = \"off\""),
            "tls",
            "expected `offered` or `required`",
        ),
        (
            sample_with(CERTIFICATES, "tls = \"required\""),
            "key tls",
            "key certificates",
        ),
        (
            sample_with("node = 3", "node = 2"),
            "key peers",
            "node 2 is listed twice",
        ),
        (
            sample_with("127.0.0.1:7103", "127.0.0.1:7102"),
            "key peers",
            "given to two nodes",
        ),
        (
            sample_with("heartbeat_ms = 100", "heartbeat_ms = 150"),
            "key raft.heartbeat_ms",
            "1 to 149",
        ),
        (
            sample_with("election_max_ms = 600", "election_max_ms = 200"),
            "key raft.election_max_ms",
            "exceed",
        ),
        (
            sample_with("in_flight = 10000", "in_flight = 0"),
            "key limits.in_flight",
            "1 or more",
        ),
        (
            sample_with("in_flight_mib = 256", "in_flight_mib = 3"),
            "key limits.in_flight_mib",
            "4 or more",
        ),
        (
            sample_with("in_flight = 10000", "inflight = 1"),
            "inflight",
            "expected one of",
        ),
        (
            sample_with("voting_timeout_ms = 10000", "voting_timeout_ms = 99999"),
            "key limits.voting_timeout_ms",
            "60000",
        ),
        (
            sample_with("window_seconds = 86400", "window_seconds = 0"),
            "key retention.window_seconds",
            "use 1 to",
        ),
        (
            sample_with("future_tolerance_ms = 600000", "future_tolerance_ms = 0"),
            "key retention.future_tolerance_ms",
            "a day",
        ),
        (
            sample_with("members = 64", "members = 65"),
            "key limits.members",
            "at most 64",
        ),
    ];
    for (text, names, expected_text) in cases {
        let error = refused(&text);
        assert!(
            error.contains(names) && error.contains(expected_text) && error.contains("node1.toml"),
            "{error}"
        );
    }
}

#[test]
fn every_problem_is_named_with_its_line_and_none_twice() {
    let text = r#"cluster = "De mo"
node = "one"
listen = "7101"
lisen = "127.0.0.1:7101"
[[peers]]
node = 1
address = "127.0.0.1:7101"
[[peers]]
node = "two"
adress = "127.0.0.1:7101"
[[peers]]
node = 1
address = "127.0.0.1:7101"
[raft]
election_min_ms = "soon"
heartbeat_ms = 500
[limits]
in_flight = 0
members = -1
[[roles]]
role = "client"
name = "billing"
"#;
    let expected = [
        "line 1, key cluster: ",
        "line 2, key node: ",
        "line 3, key listen: ",
        "line 4, key lisen: unknown field",
        "line 9, key peers[2].node: ",
        "line 10, key peers[2].adress: unknown field",
        "line 8, key peers[2].address: it is missing",
        "line 13, key peers[3].address: 127.0.0.1:7101 is given to two nodes",
        "line 12, key peers[3].node: node 1 is listed twice",
        "line 15, key raft.election_min_ms: ",
        "line 18, key limits.in_flight: 0 is not allowed; use 1 or more",
        "line 19, key limits.members: ",
        "line 20, key roles[1]: give it either a uri or a subject",
        "key data: it is missing; set it, or the environment variable UNANIMO_DATA",
    ];
    let error = refused(text);
    for problem in expected {
        assert!(error.contains(&format!("\n  {problem}")), "{problem}: {error}");
    }
    assert_eq!(error.lines().count(), expected.len() + 1, "{error}");
    // A syntax error does not hide invalid values, and does not cause other keys to be reported as missing.
    let error = refused("cluster = demo\nlisten = \"7101\"\n[[peers\n");
    for problem in ["\n  line 1: ", "\n  line 2, key listen: ", "\n  line 3: "] {
        assert!(error.contains(problem), "{problem}: {error}");
    }
    assert_eq!(error.lines().count(), 4, "{error}");
}

#[test]
fn the_environment_has_precedence_over_the_file_and_the_file_over_the_defaults() {
    let environment = |name: &str| -> Option<OsString> {
        let value = match name {
            "UNANIMO_NODE" => "2",
            "UNANIMO_LISTEN" => "0.0.0.0:7101",
            "UNANIMO_METRICS_ADDRESS" => "0.0.0.0:9101",
            "UNANIMO_CERTIFICATES" => "/certificates",
            "UNANIMO_ALLOW_PLAIN_TEXT" => "false",
            "UNANIMO_DATA" => "/data",
            "UNANIMO_JOIN" => "true",
            "UNANIMO_PEERS" => "1=node-1:7101, 2=node-2:7101",
            other => panic!("{other} is read"),
        };
        Some(value.into())
    };
    let text = sample_with("in_flight = 10000", "in_flight = 5");
    let draft = Draft::new(&text, &environment);
    let shown = describe_settings(&draft.settings);
    let replaced: Vec<String> = draft.replaced().iter().map(ToString::to_string).collect();
    // A key that the file lacks does not count as replaced.
    assert_eq!(replaced.len(), 6, "{replaced:?}");
    let number = text.lines().position(|line| line == "node = 1").unwrap() + 1;
    assert_eq!(
        replaced[0],
        format!("UNANIMO_NODE replaces line {number}, key node")
    );
    let config = draft.finish(Path::new("node1.toml")).unwrap();
    assert_eq!((config.node, config.address()), (NodeId(2), "node-2:7101"));
    assert_eq!((config.join, config.peers.len()), (true, 2));
    assert_eq!(
        (config.listen.as_str(), config.data.as_path()),
        ("0.0.0.0:7101", Path::new("/data"))
    );
    let line = text.lines().position(|line| line == "in_flight = 5").unwrap() + 1;
    for row in [
        "node | 2 | UNANIMO_NODE".to_owned(),
        "metrics_address | \"0.0.0.0:9101\" | UNANIMO_METRICS_ADDRESS".to_owned(),
        "peers[2].address | \"node-2:7101\" | UNANIMO_PEERS".to_owned(),
        format!("limits.in_flight | 5 transactions | line {line}"),
        "tls | \"required\" | default".to_owned(),
    ] {
        let cells: Vec<&str> = row.split(" | ").collect();
        let is_shown = |line: &str| {
            line.split("  ")
                .filter(|cell| !cell.is_empty())
                .map(str::trim)
                .eq(cells.clone())
        };
        assert!(shown.lines().any(is_shown), "{row}: {shown}");
    }
    // An empty variable counts as missing, and the error of a bad value names the variable.
    let unset = Draft::new(SAMPLE, &|_| Some("".into())).finish(Path::new("node1.toml"));
    assert_eq!(
        unset.unwrap(),
        Config::parse(SAMPLE, Path::new("node1.toml")).unwrap()
    );
    let bad = |name: &str| -> Option<OsString> { (name == "UNANIMO_PEERS").then(|| "node-1:7101".into()) };
    let error = Draft::new(SAMPLE, &bad)
        .finish(Path::new("node1.toml"))
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("environment variable UNANIMO_PEERS: \"node-1:7101\" is not"),
        "{error}"
    );
}

#[test]
fn a_file_has_precedence_over_the_environment_of_another_node() {
    let environment = |name: &str| -> Option<OsString> {
        let value = match name {
            "UNANIMO_NODE" => "4",
            "UNANIMO_DATA" => "/data",
            "UNANIMO_PEERS" => "4=node-4:7101",
            "UNANIMO_METRICS_ADDRESS" => "0.0.0.0:9101",
            _ => return None,
        };
        Some(value.into())
    };
    let file = Path::new("node1.toml");
    let sample = Config::parse(SAMPLE, file).unwrap();
    let read = Draft::preferring_file(SAMPLE, &environment).finish(file).unwrap();
    assert_eq!(
        (read.node, &read.data, &read.peers),
        (NodeId(1), &sample.data, &sample.peers)
    );
    // Only keys that the file lacks are read from the environment.
    let data = SAMPLE.lines().find(|line| line.starts_with("data = ")).unwrap();
    let read = Draft::preferring_file(&sample_with(data, ""), &environment)
        .finish(file)
        .unwrap();
    assert_eq!((read.node, read.data.as_path()), (NodeId(1), Path::new("/data")));
}

#[test]
fn a_node_with_certificates_accepts_plaintext_only_if_tls_is_optional() {
    for (setting, accepts) in [("", false), ("offered", true), ("required", false)] {
        let text = match setting {
            "" => SAMPLE.to_owned(),
            setting => sample_with("# tls = \"offered\"", &format!("tls = \"{setting}\"")),
        };
        let config = Config::parse(&text, Path::new("node1.toml")).unwrap();
        assert_eq!(config.tls.accepts_plain_text(), accepts, "{setting}");
    }
    let earlier = Config::parse(&sample_with(CERTIFICATES, ""), Path::new("node1.toml")).unwrap();
    assert!(earlier.tls.accepts_plain_text());
}

#[test]
fn plain_text_beyond_loopback_has_to_be_allowed() {
    let offered = format!("{CERTIFICATES}\ntls = \"offered\"");
    for (from, to) in [
        ("listen = \"127.0.0.1:7101\"", "listen = \"0.0.0.0:7101\""),
        ("listen = \"127.0.0.1:7101\"", "listen = \"[::]:7101\""),
        ("127.0.0.1:7102", "localhost.example:7102"),
    ] {
        let with = |keys: &str| sample_with(from, to).replace(CERTIFICATES, keys);
        Config::parse(&with(CERTIFICATES), Path::new("node1.toml")).unwrap();
        for keys in ["", &offered] {
            let error = refused(&with(keys));
            for expected in [
                "key allow_plain_text",
                "Use certificates",
                "share their idempotency keys",
            ] {
                assert!(error.contains(expected), "{error}");
            }
            let allowed = with(&format!("{keys}\nallow_plain_text = true"));
            Config::parse(&allowed, Path::new("node1.toml")).unwrap();
            let variable = |name: &str| (name == "UNANIMO_ALLOW_PLAIN_TEXT").then(|| "true".into());
            Draft::new(&with(keys), &variable)
                .finish(Path::new("node1.toml"))
                .unwrap();
            // `unanimo cert init --config` is the remedy, and has to read the file.
            Draft::new(&with(keys), &|_| None)
                .into_members(Path::new("node1.toml"))
                .unwrap();
        }
    }
}

#[test]
fn an_ipv6_address_needs_no_brackets() {
    let text = SAMPLE.replace("127.0.0.1:7101", "::1:7101");
    let config = Config::parse(&text, Path::new("node1.toml")).unwrap();
    assert_eq!(
        (config.listen.as_str(), config.address()),
        ("[::1]:7101", "[::1]:7101")
    );
}

#[test]
fn roles_are_read_from_a_partial_configuration() {
    let read = |text: &str| Draft::new(text, &|_| None).into_roles(Path::new("node.toml"));
    read("cluster = \"demo\"").unwrap();
    let refused = read("cluster = \"demo\"\n[[roles]]\nrole = \"client\"").unwrap_err();
    assert!(refused.to_string().contains("roles[1]"), "{refused}");
}

#[test]
fn a_missing_file_is_named() {
    let error = Config::load(Path::new("no/such/node.toml"))
        .unwrap_err()
        .to_string();
    assert!(error.contains("no/such/node.toml"), "{error}");
}
