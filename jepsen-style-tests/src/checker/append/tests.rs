//! Each anomaly is found in a small history, and correct histories pass.

use super::*;
use crate::checker::Verdict;
use crate::checker::synthetic_run::{SyntheticRun, step, tx};
use crate::history::{Answer, Step};

fn append(list: &str, value: u64) -> Step {
    let (participant, cell) = list.split_once('/').unwrap();
    step(participant, cell, Action::Append(value))
}

fn read(list: &str, values: &[u64]) -> Step {
    let (participant, cell) = list.split_once('/').unwrap();
    let values = Action::Read {
        number: Some(0),
        list: Some(values.to_vec()),
    };
    step(participant, cell, values)
}

/// Sets the final content of a list.
fn end(made: &mut SyntheticRun, list: &str, values: &[u64]) {
    let (participant, cell) = list.split_once('/').unwrap();
    let cells = &mut made.participant(participant).cells;
    cells.entry(cell.to_owned()).or_default().list = values.to_vec();
}

/// Committed concurrent transactions.
fn concurrent(all: Vec<Vec<Step>>) -> SyntheticRun {
    let mut made = SyntheticRun::new();
    let open: Vec<_> = all
        .into_iter()
        .zip(1..)
        .map(|(steps, number)| made.invoke(Some(tx(number)), steps))
        .collect();
    for open in open {
        made.complete_ok(open, Answer::Committed);
    }
    made
}

/// Committed sequential transactions.
fn sequential(all: Vec<Vec<Step>>) -> SyntheticRun {
    let mut made = SyntheticRun::new();
    for (steps, number) in all.into_iter().zip(1..) {
        made.ok(Some(tx(number)), steps, Answer::Committed);
    }
    made
}

#[test]
fn sequential_appends_pass() {
    let mut made = sequential(vec![
        vec![append("p1/x", 1), append("p2/y", 2)],
        vec![read("p1/x", &[1]), append("p1/x", 3), read("p1/x", &[1, 3])],
        vec![read("p1/x", &[1, 3]), read("p2/y", &[2])],
    ]);
    made.fail(Some(tx(9)), vec![append("p1/x", 9)], None);
    end(&mut made, "p1/x", &[1, 3]);
    end(&mut made, "p2/y", &[2]);
    let findings = made.assert(&Append, &[]);
    assert_eq!(findings.counted["appends"], 3);
    assert_eq!(findings.counted["reads"], 4);
}

#[test]
fn concurrent_appends_may_have_any_order() {
    let mut made = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 2)],
        vec![read("p1/x", &[])],
        vec![read("p1/x", &[2])],
    ]);
    end(&mut made, "p1/x", &[2, 1]);
    made.assert(&Append, &[]);
}

#[test]
fn g0_dirty_writes_are_found() {
    let mut made = concurrent(vec![
        vec![append("p1/x", 1), append("p2/y", 3)],
        vec![append("p1/x", 2), append("p2/y", 4)],
    ]);
    end(&mut made, "p1/x", &[1, 2]);
    end(&mut made, "p2/y", &[4, 3]);
    let findings = made.assert(&Append, &["G0"]);
    let what = &findings.violations[0].what;
    assert!(what.contains("appended 2 to p1/x after"), "{what}");
    assert!(what.contains("appended 3 to p2/y after"), "{what}");
}

#[test]
fn g1a_aborted_reads_are_found() {
    let mut made = SyntheticRun::new();
    made.fail(Some(tx(1)), vec![append("p1/x", 1)], None);
    made.ok(Some(tx(2)), vec![read("p1/x", &[1])], Answer::Committed);
    made.assert(&Append, &["G1a_aborted_read"]);
    // The aborted read is still reported if the list's final content lacks the aborted value.
    made.ok(Some(tx(3)), vec![append("p1/x", 3)], Answer::Committed);
    made.ok(Some(tx(4)), vec![append("p1/x", 4)], Answer::Committed);
    end(&mut made, "p1/x", &[3, 4]);
    made.assert(&Append, &["G1a_aborted_read", "incompatible_order"]);
}

#[test]
fn g1b_intermediate_reads_are_found() {
    let mut made = concurrent(vec![
        vec![append("p1/x", 1), append("p1/x", 2)],
        vec![read("p1/x", &[1])],
    ]);
    end(&mut made, "p1/x", &[1, 2]);
    made.assert(&Append, &["G1b_intermediate_read", "G-single"]);
}

#[test]
fn g1c_circular_information_flow_is_found() {
    let mut made = concurrent(vec![
        vec![append("p1/x", 1), read("p2/y", &[2])],
        vec![append("p2/y", 2), read("p1/x", &[1])],
    ]);
    end(&mut made, "p1/x", &[1]);
    end(&mut made, "p2/y", &[2]);
    made.assert(&Append, &["G1c"]);
}

#[test]
fn g_single_read_skew_is_found() {
    let mut made = concurrent(vec![
        vec![read("p1/x", &[]), read("p2/y", &[2])],
        vec![append("p1/x", 1), append("p2/y", 2)],
    ]);
    end(&mut made, "p1/x", &[1]);
    end(&mut made, "p2/y", &[2]);
    let findings = made.assert(&Append, &["G-single"]);
    let what = &findings.violations[0].what;
    assert!(what.contains("did not see 1 in p1/x"), "{what}");
    assert!(what.contains("read 2 in p2/y"), "{what}");
}

#[test]
fn g2_write_skew_and_long_forks_are_found() {
    let mut skew = concurrent(vec![
        vec![read("p1/x", &[]), append("p2/y", 2)],
        vec![read("p2/y", &[]), append("p1/x", 1)],
    ]);
    end(&mut skew, "p1/x", &[1]);
    end(&mut skew, "p2/y", &[2]);
    skew.assert(&Append, &["G2"]);
    let mut fork = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![append("p2/y", 2)],
        vec![read("p1/x", &[1]), read("p2/y", &[])],
        vec![read("p1/x", &[]), read("p2/y", &[2])],
    ]);
    end(&mut fork, "p1/x", &[1]);
    end(&mut fork, "p2/y", &[2]);
    fork.assert(&Append, &["G2"]);
}

#[test]
fn real_time_violations_are_found() {
    let mut stale = sequential(vec![vec![append("p1/x", 1)], vec![read("p1/x", &[])]]);
    end(&mut stale, "p1/x", &[1]);
    let findings = stale.assert(&Append, &["G-single-realtime"]);
    let what = &findings.violations[0].what;
    assert!(what.contains("completed before line 2 started"), "{what}");
    let mut backwards = sequential(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 2)],
        vec![read("p1/x", &[2, 1])],
    ]);
    end(&mut backwards, "p1/x", &[2, 1]);
    backwards.assert(&Append, &["G0-realtime"]);
    let mut future = sequential(vec![vec![read("p1/x", &[1])], vec![append("p1/x", 1)]]);
    end(&mut future, "p1/x", &[1]);
    future.assert(&Append, &["G1c-realtime"]);
    let mut long = SyntheticRun::new();
    let middle = long.invoke(Some(tx(2)), vec![append("p1/x", 1), read("p2/y", &[])]);
    long.ok(Some(tx(3)), vec![append("p2/y", 2)], Answer::Committed);
    long.ok(Some(tx(1)), vec![read("p1/x", &[])], Answer::Committed);
    long.complete_ok(middle, Answer::Committed);
    end(&mut long, "p1/x", &[1]);
    end(&mut long, "p2/y", &[2]);
    long.assert(&Append, &["G2-realtime"]);
    let mut two = sequential(vec![
        vec![append("p1/x", 1), read("p2/y", &[])],
        vec![read("p1/x", &[]), append("p2/y", 2)],
    ]);
    end(&mut two, "p1/x", &[1]);
    end(&mut two, "p2/y", &[2]);
    two.assert(&Append, &["G2"]);
}

#[test]
fn a_transaction_without_an_answer_may_take_effect_at_any_time() {
    let mut made = SyntheticRun::new();
    made.info(Some(tx(1)), vec![append("p1/x", 1)]);
    made.info(None, vec![append("p1/x", 2)]);
    made.ok(Some(tx(3)), vec![read("p1/x", &[])], Answer::Committed);
    made.ok(Some(tx(4)), vec![read("p1/x", &[2])], Answer::Committed);
    made.ok(Some(tx(5)), vec![append("p1/x", 3)], Answer::Committed);
    end(&mut made, "p1/x", &[2, 1, 3]);
    made.assert(&Append, &[]);
    // The append of transaction 6 follows the other values, so its read has to include them.
    made.info(Some(tx(6)), vec![append("p1/x", 6), read("p1/x", &[])]);
    end(&mut made, "p1/x", &[2, 1, 3, 6]);
    made.assert(&Append, &["internal", "G-single"]);
}

#[test]
fn incompatible_orders_are_found() {
    let mut made = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 2)],
        vec![read("p1/x", &[1, 2])],
        vec![read("p1/x", &[2])],
    ]);
    end(&mut made, "p1/x", &[1, 2]);
    made.assert(&Append, &["incompatible_order"]);
    let mut made = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 2)],
        vec![read("p1/x", &[1, 2])],
    ]);
    end(&mut made, "p1/x", &[2]);
    made.assert(&Append, &["incompatible_order", "lost_append"]);
}

#[test]
fn lost_duplicated_and_unknown_appends_are_found() {
    let writes = || sequential(vec![vec![append("p1/x", 1)], vec![read("p1/x", &[1])]]);
    let mut lost = writes();
    end(&mut lost, "p1/x", &[]);
    lost.assert(&Append, &["lost_append"]);
    let mut doubled = writes();
    end(&mut doubled, "p1/x", &[1, 1]);
    doubled.assert(&Append, &["duplicate_append"]);
    let mut nowhere = writes();
    end(&mut nowhere, "p1/x", &[1, 77]);
    nowhere.assert(&Append, &["value_from_nowhere"]);
    let mut elsewhere = writes();
    end(&mut elsewhere, "p1/x", &[1]);
    end(&mut elsewhere, "p2/y", &[]);
    elsewhere.ok(Some(tx(3)), vec![read("p2/y", &[1])], Answer::Committed);
    elsewhere.assert(&Append, &["value_from_nowhere"]);
}

#[test]
fn a_transaction_that_misses_its_own_appends_is_found() {
    for seen in [&[][..], &[2, 1], &[1]] {
        let mut made = sequential(vec![vec![
            append("p1/x", 1),
            append("p1/x", 2),
            read("p1/x", seen),
        ]]);
        end(&mut made, "p1/x", &[1, 2]);
        let findings = made.check(&Append);
        assert!(
            findings
                .violations
                .iter()
                .any(|violation| violation.kind == "internal"),
            "{seen:?}"
        );
    }
    let mut twice = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![read("p1/x", &[]), read("p1/x", &[1])],
    ]);
    end(&mut twice, "p1/x", &[1]);
    twice.assert(&Append, &["internal", "G-single"]);
}

#[test]
fn without_reads_values_or_participants_the_verdict_is_unknown() {
    let mut unread = sequential(vec![vec![append("p1/x", 1)]]);
    end(&mut unread, "p1/x", &[1]);
    assert_eq!(unread.check(&Append).verdict, Verdict::Unknown);
    let mut twice = sequential(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 1)],
        vec![read("p1/x", &[])],
    ]);
    end(&mut twice, "p1/x", &[1]);
    assert_eq!(twice.check(&Append).verdict, Verdict::Unknown);
    let mut unanswered = sequential(vec![vec![append("p1/x", 1)], vec![read("p1/x", &[1])]]);
    unanswered.evidence.participants.clear();
    assert_eq!(unanswered.check(&Append).verdict, Verdict::Unknown);
}

#[test]
fn append_applies_to_histories_with_appends() {
    assert!(!Append.applies(&SyntheticRun::with_transfers().case()));
    assert!(Append.applies(&sequential(vec![vec![append("p1/x", 1)]]).case()));
}

/// Transactions that each read a list and append to it; every list ends with eight values. With `wrong`, every reader misses
/// the last value.
fn long(transactions: u64, wrong: bool) -> SyntheticRun {
    let mut made = SyntheticRun::new();
    for value in 0..transactions {
        let list = format!("p1/x{}", value / 8);
        let before: Vec<u64> = (value / 8 * 8..value).collect();
        let seen = before.len() - usize::from(wrong && !before.is_empty());
        made.ok(
            Some(tx(value)),
            vec![read(&list, &before[..seen]), append(&list, value)],
            Answer::Committed,
        );
        if value % 8 == 7 {
            let all: Vec<u64> = before.into_iter().chain([value]).collect();
            end(&mut made, &list, &all);
        }
    }
    made
}

/// Counts search steps instead of measuring time, which depends on the machine. A step takes a few nanoseconds.
#[test]
fn the_search_takes_linear_time() {
    for wrong in [false, true] {
        let steps = |transactions| {
            let findings = long(transactions, wrong).check(&Append);
            assert_eq!(findings.verdict == Verdict::Invalid, wrong);
            findings.counted["steps"]
        };
        let (some, twice) = (steps(4_000), steps(8_000));
        assert!(some < 4_000 * 80, "{some} steps");
        assert!(twice < some * 5 / 2, "{some} steps, then {twice}");
    }
}
