//! The TLS setup of all connections changes while transfers run.

use serde_json::Value;

use crate::{run, stderr, stdout};

/// Runs transfers during the change, and checks that each has a definite outcome and that some finish between
/// any two steps.
fn change(change: &str, steps: &[&str]) {
    let output = run(&["--tls-change", change, "--in-flight", "16", "--json"]);
    let (text, errors) = (stdout(&output), stderr(&output));
    let report: Value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}{errors}"));
    // A stalled disk may delay a restart beyond the voting timeout; aborts are correct then.
    let late = !report["aborted_by_reason"]["a vote came too late"].is_null();
    assert!(late || output.status.code() == Some(0), "{text}{errors}");
    assert_eq!(report["violations"], report["aborted_fully_prepared"], "{text}");
    for (key, expected) in [("unknown", 0), ("refused", 0), ("total_after", 200_000_000)] {
        assert_eq!(report[key], expected, "{key}: {text}");
    }
    let carried_out = errors.lines().filter_map(|line| {
        let (finished, step) = line.strip_prefix("after ")?.split_once(" transfers: ")?;
        Some((finished.parse::<u64>().unwrap(), step))
    });
    let (finished, carried_out): (Vec<u64>, Vec<&str>) = carried_out.unzip();
    assert_eq!(carried_out, steps, "{errors}");
    assert!(
        finished.is_sorted_by(|before, after| before < after)
            && report["submitted"].as_u64() > finished.last().copied(),
        "{errors}"
    );
}

#[test]
fn a_cluster_moves_from_plain_text_to_tls() {
    let steps = [
        "restarting coordinator-1 with TLS offered",
        "restarting coordinator-2 with TLS offered",
        "restarting coordinator-3 with TLS offered",
        "restarting bank-north with TLS required",
        "restarting bank-south with TLS required",
        "restarting the application with TLS",
        "restarting coordinator-1 with TLS required",
        "restarting coordinator-2 with TLS required",
        "restarting coordinator-3 with TLS required",
    ];
    change("from-plain-text", &steps);
}

#[test]
fn the_certificate_authority_is_replaced() {
    let steps = [
        "every process trusts the new authority, too",
        "every process has a certificate from the new authority",
        "no process trusts the former authority",
    ];
    change("authority", &steps);
}
