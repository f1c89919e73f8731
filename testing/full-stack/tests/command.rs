//! Tests the command line. The seeds have few transactions, because a debug build is slow.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::process::{Command, Output};

fn run(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_unanimo-full-stack"))
        .args(arguments)
        .output()
        .unwrap()
}

#[test]
fn a_seed_is_deterministic_across_processes() {
    let output = run(&["seeds", "--first", "198", "--seeds", "2", "--twice", "--json"]);
    let line = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{line}");
    assert!(line.contains("\"violations\":[]"), "{line}");
}

#[test]
fn the_trace_is_the_same_byte_for_byte() {
    let (one, other) = (run(&["seed", "94", "--trace"]), run(&["seed", "94", "--trace"]));
    let lines = |output: &Output| {
        let text = String::from_utf8(output.stdout.clone()).unwrap();
        // The last line has the real duration.
        let lines: Vec<String> = text.lines().map(ToOwned::to_owned).collect();
        lines[..lines.len() - 1].to_vec()
    };
    assert!(lines(&one).len() > 100);
    assert_eq!(lines(&one), lines(&other));
}

/// h2 forgets reset streams after a second, so a slow run would differ if h2 read the real time. The sleeps
/// below do not wait for a condition: they slow the run down in real time.
#[test]
fn a_run_is_independent_of_the_machines_speed() {
    use std::time::Duration;

    let hash = |text: &[u8]| {
        let text = String::from_utf8(text.to_vec()).unwrap();
        text.split("trace_hash").nth(1).unwrap().to_owned()
    };
    let undisturbed = hash(&run(&["seed", "164"]).stdout);
    let mut child = Command::new(env!("CARGO_BIN_EXE_unanimo-full-stack"));
    let child = child.args(["seed", "164"]).stdout(std::process::Stdio::piped());
    let mut child = child.spawn().unwrap();
    let number = child.id().to_string();
    let signal = |name: &str| drop(Command::new("kill").args([name, &number]).output().unwrap());
    // The output is one line, which fits into the pipe's buffer, so it can be read after the child exits.
    while child.try_wait().unwrap().is_none() {
        std::thread::sleep(Duration::from_millis(20));
        signal("-STOP");
        std::thread::sleep(Duration::from_millis(100));
        signal("-CONT");
    }
    assert_eq!(hash(&child.wait_with_output().unwrap().stdout), undisturbed);
}
