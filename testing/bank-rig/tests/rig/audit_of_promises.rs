//! The audit reports aborts of fully prepared transactions, and audits that read a wrong sum.

use bank_transfer::checks::audit;
use reference_bank::BankName;
use reference_bank::audit::Violation;
use reference_bank::transfer::SubmitOutcome;
use unanimo_core::{AbortReason, Decision, Members, Timestamp};

use crate::evidence::{assert_found, evidence, no_funds, planted, promise_at_start, tx};

#[test]
fn aborted_although_every_bank_had_prepared() {
    let mut evidence = evidence();
    // The south bank has prepared too, and yet the third transfer and the second audit were aborted.
    let south = evidence.promised.get_mut(&BankName::South).unwrap();
    south.extend([tx(4), tx(51)].map(promise_at_start));
    let found = audit(&evidence);
    assert_eq!(found.aborted_fully_prepared, 2);
    let texts: Vec<String> = found.violations.iter().map(Violation::to_string).collect();
    assert_found(
        &texts,
        &[
            "aborted fully prepared: 00000000-03ec-7000-8000-000000000000: every participating bank has the promise",
            "aborted fully prepared: 00000000-041b-7000-8000-000000000000: every participating bank has the promise",
        ],
    );
    // A transfer within one bank has that bank as its only member.
    let within = planted(|evidence| {
        evidence.records.submitted[1].received = SubmitOutcome::Decided(no_funds());
        evidence.records.recorded.insert(tx(3), no_funds());
    });
    assert!(
        within
            .iter()
            .any(|text| text.starts_with("aborted fully prepared")),
        "{within:?}"
    );
}

#[test]
fn a_promise_at_the_deadline_may_come_too_late() {
    let aborted_after = |ms: u64, reason: AbortReason| {
        let mut evidence = evidence();
        let abort = Decision::Abort(reason);
        evidence.records.submitted[0].received = SubmitOutcome::Decided(abort.clone());
        evidence.records.recorded.insert(tx(2), abort);
        let promised_at = Timestamp::from_unix_ms(tx(2).timestamp().unix_ms() + ms);
        let south = evidence.promised.get_mut(&BankName::South).unwrap();
        south.insert(tx(2), promised_at);
        audit(&evidence).aborted_fully_prepared
    };
    let missing = || AbortReason::DeadlinePassed {
        missing: Members::from(["bank-south".parse().unwrap()]),
    };
    assert_eq!(aborted_after(9990, missing()), 0);
    assert_eq!(aborted_after(10, missing()), 1);
    assert_eq!(aborted_after(9990, AbortReason::Presumed), 1);
}

#[test]
fn an_audit_that_read_a_wrong_total() {
    for (by, found) in [(-10, 390), (10, 410)] {
        let mut evidence = evidence();
        let sum = evidence
            .sums
            .get_mut(&BankName::South)
            .unwrap()
            .get_mut(&tx(50))
            .unwrap();
        *sum = sum.checked_add_signed(by).unwrap();
        let audited = audit(&evidence);
        assert_eq!(audited.audits.wrong, 1);
        let texts: Vec<String> = audited.violations.iter().map(Violation::to_string).collect();
        assert_found(
            &texts,
            &[&format!("saw {found} cents in total, but there are 400")],
        );
    }
}

#[test]
fn a_bank_sum_that_contradicts_the_audit_outcome_is_found() {
    let lost = planted(|evidence| {
        evidence.sums.get_mut(&BankName::North).unwrap().remove(&tx(50));
    });
    assert_found(
        &lost,
        &[
            "half an audit: the outcome of audit 00000000-041a-7000-8000-000000000000 is Commit, but bank-north has no sum",
        ],
    );
    let left = planted(|evidence| {
        evidence
            .sums
            .get_mut(&BankName::North)
            .unwrap()
            .insert(tx(51), 190);
    });
    assert_found(&left, &["but bank-north has a sum for it"]);
}

#[test]
fn an_audit_whose_outcome_differs() {
    let found = planted(|evidence| {
        drop(
            evidence
                .records
                .recorded
                .insert(tx(51), Decision::Abort(AbortReason::Presumed)),
        )
    });
    assert_found(&found, &["outcome differs: audit 00000000-041b"]);
    let mut unknown = evidence();
    unknown.audits[0].received = SubmitOutcome::Unknown("timed out".to_owned());
    let audited = audit(&unknown);
    assert_eq!((audited.violations.len(), audited.audits.unknown), (0, 1));
}
