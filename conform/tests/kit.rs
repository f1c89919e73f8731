//! What the kit does without a database. `sdk/conform` runs its cases.

use std::process::{Command, Output};

fn kit(arguments: &[&str]) -> Output {
    let output = Command::new(env!("CARGO_BIN_EXE_unanimo-conform"))
        .args(arguments)
        .output();
    output.expect("the kit is built")
}

#[test]
fn the_manual_lists_every_case_with_its_rule() {
    let list = String::from_utf8(kit(&["--list"]).stdout).unwrap();
    let rows = list.lines().map(|line| {
        let (name, rule) = line.split_once(' ').unwrap();
        format!("| `{name}` | {} |\n", rule.trim())
    });
    let table = format!("| Case | Rule |\n|---|---|\n{}\n", rows.collect::<String>());
    let manual = include_str!("../../docs/reference/conformance.md");
    assert!(
        manual.contains(&table),
        "docs/reference/conformance.md needs this table:\n{table}"
    );
}

#[test]
fn a_run_that_cannot_start_names_the_cause_and_exits_with_2() {
    let runs: [(&[&str], &str); 3] = [
        (
            &["--database", "sqlite://test", "--", "true"],
            "neither postgres:// nor mysql://",
        ),
        (
            &["--database", "sqlite://test", "--only", "comit", "--", "true"],
            "invalid value 'comit'",
        ),
        (&["--database", "sqlite://test"], "<COMMAND>"),
    ];
    for (arguments, cause) in runs {
        let output = kit(arguments);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(cause), "{arguments:?}: {error}");
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
    }
}
