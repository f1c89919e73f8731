//! End-to-end tests of banks that keep their accounts in a database.

use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;
use unanimo_harness::{DatabaseProduct, Flavor};

use crate::{run, stderr, stdout};

/// Maximum attempts of a run. A process starved of CPU time may lose its lease or a connection, which also
/// aborts transfers.
const ATTEMPTS: u32 = 5;

/// Runs the program with arguments that include `--json`, and expects a clean audit. Returns the report and
/// the standard error.
fn run_audited(arguments: &[&str]) -> (Value, String) {
    let output = run(arguments);
    let (text, errors) = (stdout(&output), stderr(&output));
    assert_eq!(output.status.code(), Some(0), "{text}{errors}");
    let report: Value = serde_json::from_str(&text).unwrap();
    for key in ["unknown", "violations", "left_prepared"] {
        assert_eq!(report[key], 0, "{key}: {report}");
    }
    (report, errors)
}

/// `mariadb` or `mysql`, whichever comes first in `PATH`.
fn under_test() -> String {
    DatabaseProduct::from(Flavor::under_test()).to_string()
}

/// Runs transfers while the leader, a bank and the database of this bank are killed, and returns the report.
fn kill_database(bank: &str, database: &str, folder: &Path, further: &[&str]) -> Value {
    let (option, folder) = (format!("--{bank}"), folder.to_str().unwrap());
    let usual = [
        &option,
        database,
        "--transfers",
        "300",
        "--json",
        "--data",
        folder,
    ];
    let (report, errors) = run_audited(&[usual.as_slice(), further].concat());
    for (key, expected) in [
        ("submitted", 300),
        ("leader_kills", 1),
        ("participant_kills", 1),
        ("database_kills", 1),
        ("total_after", 200_000_000),
    ] {
        assert_eq!(report[key], expected, "{key}: {report}");
    }
    assert!(report["committed"].as_u64().unwrap() > 100, "{report}");
    let restarted = format!("restarting the database of {bank}");
    assert!(errors.contains(&restarted), "{errors}");
    report
}

#[test]
fn a_killed_postgresql_loses_and_duplicates_nothing() {
    let folder = TempDir::new().unwrap();
    kill_database("bank-north", "postgres", folder.path(), &[]);
    let server = folder.path().join("bank-north-postgres");
    assert!(server.join("log").exists(), "the server's log is missing");
}

#[test]
fn a_killed_mariadb_or_mysql_loses_and_duplicates_nothing() {
    let folder = TempDir::new().unwrap();
    let audits = ["--audit-every", "500ms"];
    let report = kill_database("bank-south", &under_test(), folder.path(), &audits);
    assert_eq!(report["audits_wrong"], 0, "{report}");
}

#[test]
fn a_killed_mariadb_with_batches_loses_and_duplicates_nothing() {
    let folder = TempDir::new().unwrap();
    kill_database("bank-north", "mariadb", folder.path(), &[]);
}

#[test]
fn a_bank_stays_available_when_one_process_is_killed() {
    let is_available = (0..ATTEMPTS).any(|_| kills_of_bank_processes_abort_no_transfer());
    assert!(is_available, "kills aborted transfers in every attempt");
}

fn kills_of_bank_processes_abort_no_transfer() -> bool {
    let (report, errors) = run_audited(&[
        "--bank-north",
        "postgres",
        "--bank-south",
        &under_test(),
        "--bank-processes",
        "3",
        "--seconds",
        "10",
        "--in-flight",
        "16",
        "--kill-bank-every",
        "2s",
        "--kill-database-every",
        "3600s",
        "--json",
    ]);
    assert_eq!(report["refused"], 0, "{report}");
    assert!(report["participant_kills"].as_u64().unwrap() > 0, "{report}");
    assert!(report["committed"].as_u64().unwrap() > 0, "{report}");
    assert!(errors.contains("kill -9 of bank-"), "{errors}");
    let mut reasons = report["aborted_by_reason"].as_object().unwrap().keys();
    let is_usual =
        reasons.all(|reason| ["insufficient funds", "unknown account", "busy"].contains(&reason.as_str()));
    // A bank may be `busy` because other transfers hold locks, but not because one of its processes died.
    let mut obstacles = report["busy_by_obstacle"].as_object().unwrap().keys();
    let is_available = is_usual && obstacles.all(|obstacle| obstacle.to_lowercase().contains("lock"));
    if !is_available {
        eprintln!("some transfers aborted for other reasons: {report}");
    }
    is_available
}

#[test]
fn a_paused_process_that_resumes_loses_and_duplicates_nothing() {
    let arguments = format!(
        "--bank-north postgres --bank-south {} --bank-processes 2 --seconds 15 --in-flight 4 \
         --kill-bank-every 1s --kill-database-every 3600s --pause-banks-for 7s --json",
        under_test()
    );
    let (_, errors) = run_audited(&arguments.split_whitespace().collect::<Vec<_>>());
    assert!(errors.contains("resuming bank-south"), "{errors}");
}
