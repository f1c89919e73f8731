//! The fields of the report, and the conditions under which a run passes.

use super::*;
use reference_bank::BankName;
use reference_bank::audit::Violation;
use reference_bank::transfer::Transfer;

use crate::banks::files::BankFiles;
use crate::checks::AuditCounts;
use crate::quantiles::new_histogram;
use crate::workload::generate::generate;
use unanimo_core::{Timestamp, TransactionId};

fn voted_no(reason: &str) -> SubmitOutcome {
    let participant = BankName::North.participant();
    SubmitOutcome::Decided(Decision::Abort(AbortReason::VotedNo {
        participant,
        reason: reason.into(),
    }))
}

fn report(received: Vec<SubmitOutcome>, audit: Audit) -> Report {
    let transfers = generate(received.len(), 1);
    let mut latencies = new_histogram();
    for _ in 0..received
        .iter()
        .filter(|received| matches!(received, SubmitOutcome::Decided(_)))
        .count()
    {
        latencies.record(2500).unwrap();
    }
    let submit = |(transfer, received): (Transfer, SubmitOutcome)| SubmittedTransfer {
        transaction: TransactionId::new(Timestamp::from_unix_ms(transfer.row), 0),
        transfer,
        received,
    };
    let mut injected = InjectedFaults {
        leader_kills: 1,
        participant_kills: 2,
        database_kills: 1,
        without_leader: vec![Duration::from_millis(1030), Duration::from_millis(900)],
        ..InjectedFaults::default()
    };
    let mut bank = BankFiles::default();
    for number in 0..100 {
        let transaction = TransactionId::new(Timestamp::from_unix_ms(number), 1);
        // The last branch is in doubt when the leader dies.
        let decided_at = if number == 99 { 1400 } else { 1003 };
        bank.promised.insert(transaction, Timestamp::from_unix_ms(1000));
        bank.decided_at
            .insert(transaction, Timestamp::from_unix_ms(decided_at));
    }
    let [from, to] = [1200, 1210].map(Timestamp::from_unix_ms);
    injected.leader_deaths.push((from, to));
    Report::new(Findings {
        input: "sample".to_owned(),
        seed: None,
        transfers: received.len(),
        load: Load {
            submitted: transfers.into_iter().zip(received).map(submit).collect(),
            latencies,
            elapsed: Duration::from_secs(2),
        },
        in_doubt: InDoubtTimes::new([&bank], &injected.leader_deaths, Timestamp::from_unix_ms(9999)),
        injected,
        audit,
        databases: 1,
    })
}

fn clean() -> Audit {
    Audit {
        violations: vec![],
        total_before: 123_456,
        total_after: 123_456,
        aborted_fully_prepared: 0,
        left_prepared: 0,
        audits: AuditCounts {
            committed: 120,
            refused: 7,
            unknown: 0,
            wrong: 0,
        },
    }
}

/// The report of a run that has created a cent.
pub(crate) fn failed_report() -> Report {
    let mut audit = clean();
    audit.total_after += 1;
    report(outcomes(), audit)
}

fn outcomes() -> Vec<SubmitOutcome> {
    vec![
        SubmitOutcome::Decided(Decision::Commit),
        voted_no("insufficient funds: north-000001 has 1.00 available, 2.00 is needed"),
        voted_no("insufficient funds: north-000002 has 0.00 available, 2.00 is needed"),
        SubmitOutcome::Decided(Decision::Abort(AbortReason::Presumed)),
        voted_no("busy: transfers are in flight"),
    ]
}

#[test]
fn the_json_has_the_documented_fields() {
    let json: serde_json::Value =
        serde_json::from_str(&serde_json::to_string(&report(outcomes(), clean())).unwrap()).unwrap();
    let expected = serde_json::json!({
        "input": "sample", "seed": null, "transfers": 5,
        "submitted": 5, "committed": 1, "aborted": 4, "refused": 0, "unknown": 0,
        "aborted_by_reason": { "busy": 1, "insufficient funds": 2, "presumed": 1 },
        "busy_by_obstacle": { "transfers are in flight": 1 },
        "violations": 0, "first_violations": [],
        "total_before": 123_456, "total_after": 123_456,
        "leader_kills": 1, "participant_kills": 2, "without_leader_ms": 1030.0,
        "latency_ms": { "p50": 2.501, "p99": 2.501, "max": 2.501 },
        "in_doubt_ms": { "p50": 400.0, "p99": 400.0, "max": 400.0, "count": 1 },
        "in_doubt_all_ms": { "p50": 3.0, "p99": 3.0, "max": 400.0, "count": 100 },
        "election_timeout_ms": { "min": 300, "max": 600 },
        "aborted_fully_prepared": 0, "left_prepared": 0,
        "databases": 1, "database_kills": 1,
        "audits": 120, "audits_wrong": 0, "audits_refused": 7, "audits_unknown": 0,
        "transfers_per_second": 2.5, "load_seconds": 2.0,
    });
    assert_eq!(json, expected);
}

#[test]
fn the_table_shows_the_same_figures() {
    let text = report(outcomes(), clean()).to_string();
    for line in [
        "  committed                1\n",
        "  aborted                  4\n",
        "    insufficient funds       2\n",
        "  longest without leader   1030 ms\n",
        "  election timeouts        300 to 600 ms\n",
        "  in doubt, leader killed  p50 400.0 ms, p99 400.0 ms, max 400.0 ms, of 1 branch\n",
        "  in doubt                 p50 3.0 ms, p99 3.0 ms, max 400.0 ms\n",
        "  audits                   120 while transfers ran, 0 wrong, 7 more refused\n",
        "  aborted fully prepared   0\n",
        "  total after              1234.56\n",
        "  bank killed              2 times\n",
        "  database killed          once\n",
        "  left prepared            0\n",
        "The audit holds",
    ] {
        assert!(text.contains(line), "{text}\nhas no\n{line}");
    }
}

#[test]
fn the_table_shows_audits_with_an_unknown_outcome() {
    let mut audit = clean();
    audit.audits.unknown = 2;
    let text = report(outcomes(), audit).to_string();
    assert!(text.contains("7 more refused, 2 unknown\n"), "{text}");
}

#[test]
fn a_run_passes_only_with_definite_outcomes_and_without_violations() {
    assert!(report(outcomes(), clean()).holds());
    let mut unknown = outcomes();
    unknown[1] = SubmitOutcome::Unknown("timed out".to_owned());
    assert!(!report(unknown, clean()).holds());
    let mut refused = outcomes();
    refused[1] = SubmitOutcome::Refused("no such participant".to_owned());
    assert!(!report(refused, clean()).holds());
    let mut unfinished = report(outcomes(), clean());
    unfinished.transfers += 1;
    assert!(!unfinished.holds());
    let mut unknown_audit = clean();
    unknown_audit.audits.unknown = 1;
    assert!(!report(outcomes(), unknown_audit).holds());
    let violation = Violation("money created: 1 cents more than before".to_owned());
    let violated = report(
        outcomes(),
        Audit {
            violations: vec![violation.clone(); 23],
            ..clean()
        },
    );
    assert!(!violated.holds());
    assert_eq!((violated.violations, violated.first_violations.len()), (23, 20));
    let text = violated.to_string();
    assert!(
        text.contains("and 3 more") && text.ends_with("THE AUDIT DOES NOT HOLD."),
        "{text}"
    );
    assert!(
        !report(
            outcomes(),
            Audit {
                total_after: 123_457,
                ..clean()
            }
        )
        .holds()
    );
}
