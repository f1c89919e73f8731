//! The `unanimo` program has planted bugs if it is built with the feature `mutants`, and not otherwise.

use std::process::Command;

use crate::process::Node;

const MARKER: &[u8] = unanimo_core::mutants::MARKER.as_bytes();

/// Cargo builds the program with the features of this test, so each build checks one of the two cases.
#[test]
fn the_program_contains_planted_bugs_only_with_the_mutants_feature() {
    let program = std::fs::read(env!("CARGO_BIN_EXE_unanimo")).unwrap();
    let found = program.windows(MARKER.len()).any(|window| window == MARKER);
    assert_eq!(found, cfg!(feature = "mutants"));
}

#[test]
fn only_a_program_with_planted_bugs_reads_the_selection() {
    let asked = Command::new(env!("CARGO_BIN_EXE_unanimo"))
        .args(["serve", "--config", "/nonexistent/node.toml"])
        .env("UNANIMO_MUTANT", "M0")
        .output()
        .unwrap();
    let stderr = String::from_utf8(asked.stderr).unwrap();
    assert!(!asked.status.success());
    assert_eq!(
        stderr.contains("there is no such mutant"),
        cfg!(feature = "mutants"),
        "{stderr}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_logs_its_planted_bug() {
    let node = Node::start_with("export UNANIMO_MUTANT=M1", "", "");
    let log = node.process.until_logged("unanimo starts").await;
    assert_eq!(
        log.contains("this process has M1"),
        cfg!(feature = "mutants"),
        "{log}"
    );
}
