//! A longer run with repeated kills and audits.

use serde_json::Value;

use crate::{run, stderr, stdout};

/// Maximum attempts of a run. If the machine stalls until the load ends, no process is killed and the run has
/// to be repeated.
const ATTEMPTS: u32 = 5;

#[test]
fn leaders_are_killed_repeatedly_while_audits_run() {
    let were_in_doubt = (0..ATTEMPTS).any(|_| some_branches_are_in_doubt_when_leaders_die());
    assert!(were_in_doubt, "no branch was in doubt when a leader died");
}

fn some_branches_are_in_doubt_when_leaders_die() -> bool {
    let output = run(&[
        "--seconds",
        "6",
        "--in-flight",
        "16",
        "--kill-leader-every",
        "2s",
        "--audit-every",
        "200ms",
        "--json",
    ]);
    let errors = stderr(&output);
    assert_eq!(output.status.code(), Some(0), "{}{errors}", stdout(&output));
    let report: Value = serde_json::from_str(&stdout(&output)).unwrap();
    for (key, expected) in [
        ("unknown", 0),
        ("refused", 0),
        ("violations", 0),
        ("aborted_fully_prepared", 0),
        ("audits_wrong", 0),
        ("audits_unknown", 0),
        ("participant_kills", 0),
        ("total_after", 200_000_000),
    ] {
        assert_eq!(report[key], expected, "{key}: {report}");
    }
    let number = |key: &str| report[key].as_u64().unwrap();
    // The next kill waits until all nodes have caught up, so the number of kills depends on the machine.
    assert!(number("leader_kills") <= 3, "{report}");
    assert_eq!(
        errors.matches("the leader, for").count() as u64,
        number("leader_kills")
    );
    assert!(number("audits") > 0 && number("committed") > 0, "{report}");
    assert!(number("submitted") == number("transfers"), "{report}");
    let [at_deaths, all] =
        ["in_doubt_ms", "in_doubt_all_ms"].map(|key| report[key]["count"].as_u64().unwrap());
    assert!(
        at_deaths < all,
        "every branch is counted as in doubt at a leader kill: {report}"
    );
    at_deaths > 0
}

#[test]
fn banks_are_killed_in_turn_while_audits_run() {
    let in_time = (0..ATTEMPTS).any(|_| no_vote_times_out_while_banks_are_killed());
    assert!(
        in_time,
        "votes were late, or no bank was killed, in every attempt"
    );
}

fn no_vote_times_out_while_banks_are_killed() -> bool {
    let output = run(&[
        "--seconds",
        "6",
        "--in-flight",
        "16",
        "--kill-bank-every",
        "2s",
        "--audit-every",
        "200ms",
        "--json",
    ]);
    let errors = stderr(&output);
    let report: Value = serde_json::from_str(&stdout(&output)).unwrap_or_default();
    if !report["aborted_by_reason"]["a vote came too late"].is_null() {
        eprintln!("some votes came too late: {report}");
        // A stalled disk may delay a bank's restart beyond the voting timeout. The test then allows aborts,
        // but no other violation.
        assert_eq!(
            (&report["violations"], &report["audits_wrong"]),
            (&report["aborted_fully_prepared"], &Value::from(0)),
            "{report}"
        );
        return false;
    }
    assert_eq!(output.status.code(), Some(0), "{}{errors}", stdout(&output));
    assert_eq!(
        (&report["violations"], &report["audits_wrong"]),
        (&Value::from(0), &Value::from(0)),
        "{report}"
    );
    assert!(report["audits"].as_u64().unwrap() > 0, "{report}");
    let is_killed = report["participant_kills"].as_u64() > Some(0);
    assert_eq!(
        errors.contains("kill -9 of bank-south, for"),
        is_killed,
        "{errors}"
    );
    is_killed
}
