//! What the kit does without a database. `sdk/conform` runs its cases for SDKs.

mod counters;

use std::process::{Command, Output};

use prost::Message;
use sha2::{Digest, Sha256};
use unanimo_proto::v1::prepare_reply::{Promise, Vote, Yes};
use unanimo_proto::v1::{PrepareReply, PrepareRequest};
use unanimo_proto::{ErrorReason, encode_names, refusal};

fn kit(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo-conform"));
    command.args(arguments);
    command
}

/// Returns the names and the rules that the kit lists.
fn cases(arguments: &[&str]) -> Vec<(String, String)> {
    let list = kit(arguments)
        .arg("--list")
        .output()
        .expect("the kit is built")
        .stdout;
    let list = String::from_utf8_lossy(&list);
    let cases = list.lines().filter_map(|line| line.split_once(' '));
    cases
        .map(|(name, rule)| (name.to_owned(), rule.trim().to_owned()))
        .collect()
}

#[test]
fn the_manual_lists_every_case_with_its_rule() {
    for mode in [&[][..], &["--participant"]] {
        let rows: String = cases(mode)
            .iter()
            .map(|(name, rule)| format!("| `{name}` | {rule} |\n"))
            .collect();
        let table = format!("| Case | Rule |\n|---|---|\n{rows}\n");
        let manual = include_str!("../../../docs/reference/conformance.md");
        assert!(
            manual.contains(&table),
            "docs/reference/conformance.md needs this table:\n{table}"
        );
    }
}

#[test]
fn the_guide_has_the_bytes_of_its_messages() {
    let transaction = "019aa5e2-3c00-7000-8000-000000000007";
    let prepare = PrepareRequest {
        cluster: "shop".into(),
        transaction: transaction.into(),
        participant: "seats".into(),
        members: Some(encode_names(["hotel", "seats"])),
        request_hash: Sha256::digest("").to_vec().into(),
        operation: Some(r#"{"add":"a"}"#.into()),
        remaining_ms: 5000,
        epoch: 2,
        ..Default::default()
    };
    let yes = Yes {
        generation: 3 << 32 | 7,
        position: 12,
        promise: Promise::InDoubt.into(),
        result: Some("1".into()),
    };
    let reply = PrepareReply {
        cluster: "shop".into(),
        transaction: transaction.into(),
        participant: "seats".into(),
        vote: Some(Vote::Yes(yes)),
    };
    let details = refusal(ErrorReason::Violation, "aborted").details().to_vec();
    let guide: String = include_str!("../../../docs/guides/own-participant.md")
        .split_whitespace()
        .collect();
    let vectors = [prepare.encode_to_vec(), reply.encode_to_vec(), details].map(hex::encode);
    assert!(
        vectors.iter().all(|vector| guide.contains(vector)),
        "the guide needs {vectors:#?}"
    );
}

#[test]
fn a_run_that_cannot_start_names_the_cause_and_exits_with_2() {
    let folder = tempfile::tempdir().unwrap();
    let runs: [(&[&str], &str); 4] = [
        (
            &["--database", "sqlite://test", "--", "true"],
            "neither postgres:// nor mysql://",
        ),
        (
            &["--database", "sqlite://test", "--only", "comit", "--", "true"],
            "no case `comit`",
        ),
        (&["--database", "sqlite://test"], "<COMMAND>"),
        (
            &["--participant", "--", "sh", "-c", "echo no such module; exit 3"],
            "exit status: 3\nno such module",
        ),
    ];
    for (arguments, cause) in runs {
        let output = kit(arguments).env("TMPDIR", folder.path()).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(cause), "{arguments:?}: {error}");
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
    }
}

#[test]
#[ignore = "the kit starts it, as the process of its test participant"]
fn serve_counters() {
    counters::serve().unwrap();
}

fn check_counters(only: &str, defect: &str) -> (Output, String) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut command = kit(&["--participant", "--only", only, "--"]);
    command.arg(std::env::current_exe().expect("a path"));
    command.args(["--exact", "serve_counters", "--ignored", "--nocapture"]);
    let output = command
        .env(counters::DEFECT, defect)
        .env("TMPDIR", folder.path())
        .output()
        .expect("the kit is built");
    let text = String::from_utf8_lossy(&[&*output.stdout, &output.stderr].concat()).into_owned();
    (output, text)
}

#[test]
fn the_rust_library_passes_as_a_participant() {
    let mut names: Vec<_> = cases(&["--participant"])
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    // That case needs the program `unanimo`, which another package builds.
    names.retain(|name| name != "cluster");
    let (output, text) = check_counters(&names.join(","), "");
    assert!(
        output.status.success() && text.contains(&format!("{} passed", names.len())),
        "{text}"
    );
}

#[test]
fn a_defect_fails_its_case_and_the_run_goes_on() {
    for (defect, only, lines) in [
        ("abort", "abort,causes", ["FAIL  abort ", "ok    causes "]),
        ("restore", "commit,restart", ["ok    commit ", "FAIL  restart "]),
    ] {
        let (output, text) = check_counters(only, defect);
        assert!(lines.iter().all(|line| text.contains(line)), "{text}");
        assert_eq!(output.status.code(), Some(1), "{text}");
    }
}

#[test]
fn no_part_of_a_misspelled_url_is_shown() {
    let folder = tempfile::tempdir().unwrap();
    // A reserved port without a server.
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    for (arguments, remedy) in [
        ("postgres://ann:hidden@HOST/shop", "unexpected argument"),
        ("--database postgres://ann:a@hidden@HOST/shop", "%40"),
        ("--database postgres://HOST/shop?password=a&hidden=b", "%40"),
        ("--database postgres://HOST/shop&password=hidden", "%40"),
        ("--database mysql://ann:a@hidden/b@HOST/shop", "%2F"),
        ("--database mysql://HOST/shop?require_ssl=hidden", "%2F"),
        ("--database 'mysql://ann:hidden@HOST/shop'", "quotes"),
    ] {
        let arguments = arguments.replace("HOST", &reserved.local_addr().unwrap().to_string());
        let words: Vec<_> = arguments.split(' ').chain(["--", "true"]).collect();
        let output = kit(&words).env("TMPDIR", folder.path()).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(
            error.contains(remedy) && !error.contains("hidden"),
            "{arguments}: {error}"
        );
    }
}
