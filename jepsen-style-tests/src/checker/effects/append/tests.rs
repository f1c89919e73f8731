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
fn set_final(run: &mut SyntheticRun, list: &str, values: &[u64]) {
    let (participant, cell) = list.split_once('/').unwrap();
    let cells = &mut run.participant(participant).cells;
    cells.entry(cell.to_owned()).or_default().list = values.to_vec();
}

/// Committed concurrent transactions.
fn concurrent(all: Vec<Vec<Step>>) -> SyntheticRun {
    let mut run = SyntheticRun::new();
    let open: Vec<_> = all
        .into_iter()
        .zip(1..)
        .map(|(steps, number)| run.invoke(Some(tx(number)), steps))
        .collect();
    for open in open {
        run.complete_ok(open, Answer::Committed);
    }
    run
}

/// Committed sequential transactions.
fn sequential(all: Vec<Vec<Step>>) -> SyntheticRun {
    let mut run = SyntheticRun::new();
    for (steps, number) in all.into_iter().zip(1..) {
        run.ok(Some(tx(number)), steps, Answer::Committed);
    }
    run
}

#[test]
fn sequential_appends_pass() {
    let mut run = sequential(vec![
        vec![append("p1/x", 1), append("p2/y", 2)],
        vec![read("p1/x", &[1]), append("p1/x", 3), read("p1/x", &[1, 3])],
        vec![read("p1/x", &[1, 3]), read("p2/y", &[2])],
    ]);
    run.fail(Some(tx(9)), vec![append("p1/x", 9)], None);
    set_final(&mut run, "p1/x", &[1, 3]);
    set_final(&mut run, "p2/y", &[2]);
    let findings = run.assert(&Append, &[]);
    assert_eq!(findings.counted["appends"], 3);
    assert_eq!(findings.counted["reads"], 4);
}

#[test]
fn concurrent_appends_may_have_any_order() {
    let mut run = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 2)],
        vec![read("p1/x", &[])],
        vec![read("p1/x", &[2])],
    ]);
    set_final(&mut run, "p1/x", &[2, 1]);
    run.assert(&Append, &[]);
}

#[test]
fn g0_dirty_writes_are_found() {
    let mut run = concurrent(vec![
        vec![append("p1/x", 1), append("p2/y", 3)],
        vec![append("p1/x", 2), append("p2/y", 4)],
    ]);
    set_final(&mut run, "p1/x", &[1, 2]);
    set_final(&mut run, "p2/y", &[4, 3]);
    let findings = run.assert(&Append, &["G0"]);
    let what = &findings.violations[0].what;
    assert!(what.contains("appended 2 to p1/x after"), "{what}");
    assert!(what.contains("appended 3 to p2/y after"), "{what}");
}

#[test]
fn g1a_aborted_reads_are_found() {
    let mut run = SyntheticRun::new();
    run.fail(Some(tx(1)), vec![append("p1/x", 1)], None);
    run.ok(Some(tx(2)), vec![read("p1/x", &[1])], Answer::Committed);
    run.assert(&Append, &["G1a_aborted_read"]);
    // The aborted read is still reported if the list's final content lacks the aborted value.
    run.ok(Some(tx(3)), vec![append("p1/x", 3)], Answer::Committed);
    run.ok(Some(tx(4)), vec![append("p1/x", 4)], Answer::Committed);
    set_final(&mut run, "p1/x", &[3, 4]);
    run.assert(&Append, &["G1a_aborted_read", "incompatible_order"]);
}

#[test]
fn g1b_intermediate_reads_are_found() {
    let mut run = concurrent(vec![
        vec![append("p1/x", 1), append("p1/x", 2)],
        vec![read("p1/x", &[1])],
    ]);
    set_final(&mut run, "p1/x", &[1, 2]);
    run.assert(&Append, &["G1b_intermediate_read", "G-single"]);
}

#[test]
fn g1c_circular_information_flow_is_found() {
    let mut run = concurrent(vec![
        vec![append("p1/x", 1), read("p2/y", &[2])],
        vec![append("p2/y", 2), read("p1/x", &[1])],
    ]);
    set_final(&mut run, "p1/x", &[1]);
    set_final(&mut run, "p2/y", &[2]);
    run.assert(&Append, &["G1c"]);
}

#[test]
fn g_single_read_skew_is_found() {
    let mut run = concurrent(vec![
        vec![read("p1/x", &[]), read("p2/y", &[2])],
        vec![append("p1/x", 1), append("p2/y", 2)],
    ]);
    set_final(&mut run, "p1/x", &[1]);
    set_final(&mut run, "p2/y", &[2]);
    let findings = run.assert(&Append, &["G-single"]);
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
    set_final(&mut skew, "p1/x", &[1]);
    set_final(&mut skew, "p2/y", &[2]);
    skew.assert(&Append, &["G2"]);
    let mut fork = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![append("p2/y", 2)],
        vec![read("p1/x", &[1]), read("p2/y", &[])],
        vec![read("p1/x", &[]), read("p2/y", &[2])],
    ]);
    set_final(&mut fork, "p1/x", &[1]);
    set_final(&mut fork, "p2/y", &[2]);
    fork.assert(&Append, &["G2"]);
}

#[test]
fn real_time_violations_are_found() {
    let mut stale = sequential(vec![vec![append("p1/x", 1)], vec![read("p1/x", &[])]]);
    set_final(&mut stale, "p1/x", &[1]);
    let findings = stale.assert(&Append, &["G-single-realtime"]);
    let what = &findings.violations[0].what;
    assert!(what.contains("started at line 2"), "{what}");
    let mut backwards = sequential(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 2)],
        vec![read("p1/x", &[2, 1])],
    ]);
    set_final(&mut backwards, "p1/x", &[2, 1]);
    backwards.assert(&Append, &["G0-realtime"]);
    let mut future = sequential(vec![vec![read("p1/x", &[1])], vec![append("p1/x", 1)]]);
    set_final(&mut future, "p1/x", &[1]);
    future.assert(&Append, &["G1c-realtime"]);
    let mut long = SyntheticRun::new();
    let middle = long.invoke(Some(tx(2)), vec![append("p1/x", 1), read("p2/y", &[])]);
    long.ok(Some(tx(3)), vec![append("p2/y", 2)], Answer::Committed);
    long.ok(Some(tx(1)), vec![read("p1/x", &[])], Answer::Committed);
    long.complete_ok(middle, Answer::Committed);
    set_final(&mut long, "p1/x", &[1]);
    set_final(&mut long, "p2/y", &[2]);
    long.assert(&Append, &["G2-realtime"]);
    let mut two = sequential(vec![
        vec![append("p1/x", 1), read("p2/y", &[])],
        vec![read("p1/x", &[]), append("p2/y", 2)],
    ]);
    set_final(&mut two, "p1/x", &[1]);
    set_final(&mut two, "p2/y", &[2]);
    two.assert(&Append, &["G2"]);
}

#[test]
fn a_stale_read_is_named_beside_a_cycle_with_two_rw_edges() {
    let mut run = SyntheticRun::new();
    // Every cycle through the first transaction has two rw edges.
    let first = run.invoke(Some(tx(1)), vec![append("p1/x", 1), read("p2/y", &[])]);
    run.ok(Some(tx(2)), vec![append("p2/y", 2)], Answer::Committed);
    let stale = vec![read("p1/x", &[]), read("p2/y", &[])];
    run.ok(Some(tx(3)), stale, Answer::Committed);
    run.complete_ok(first, Answer::Committed);
    set_final(&mut run, "p1/x", &[1]);
    set_final(&mut run, "p2/y", &[2]);
    run.assert(&Append, &["G-single-realtime"]);
}

#[test]
fn a_transaction_without_an_answer_may_take_effect_at_any_time() {
    let mut run = SyntheticRun::new();
    run.info(Some(tx(1)), vec![append("p1/x", 1)]);
    run.info(None, vec![append("p1/x", 2)]);
    run.ok(Some(tx(3)), vec![read("p1/x", &[])], Answer::Committed);
    run.ok(Some(tx(4)), vec![read("p1/x", &[2])], Answer::Committed);
    run.ok(Some(tx(5)), vec![append("p1/x", 3)], Answer::Committed);
    set_final(&mut run, "p1/x", &[2, 1, 3]);
    run.assert(&Append, &[]);
    // The append of transaction 6 follows the other values, so its read has to include them.
    run.info(Some(tx(6)), vec![append("p1/x", 6), read("p1/x", &[])]);
    set_final(&mut run, "p1/x", &[2, 1, 3, 6]);
    run.assert(&Append, &["internal", "G-single"]);
}

#[test]
fn incompatible_orders_are_found() {
    let mut run = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 2)],
        vec![read("p1/x", &[1, 2])],
        vec![read("p1/x", &[2])],
    ]);
    set_final(&mut run, "p1/x", &[1, 2]);
    run.assert(&Append, &["incompatible_order"]);
    let mut run = concurrent(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 2)],
        vec![read("p1/x", &[1, 2])],
    ]);
    set_final(&mut run, "p1/x", &[2]);
    run.assert(&Append, &["incompatible_order", "lost_append"]);
}

#[test]
fn lost_duplicated_and_unknown_appends_are_found() {
    let writes = || sequential(vec![vec![append("p1/x", 1)], vec![read("p1/x", &[1])]]);
    let mut lost = writes();
    set_final(&mut lost, "p1/x", &[]);
    lost.assert(&Append, &["lost_append"]);
    let mut doubled = writes();
    set_final(&mut doubled, "p1/x", &[1, 1]);
    doubled.assert(&Append, &["duplicate_append"]);
    let mut nowhere = writes();
    set_final(&mut nowhere, "p1/x", &[1, 77]);
    nowhere.assert(&Append, &["value_from_nowhere"]);
    let mut elsewhere = writes();
    set_final(&mut elsewhere, "p1/x", &[1]);
    set_final(&mut elsewhere, "p2/y", &[]);
    elsewhere.ok(Some(tx(3)), vec![read("p2/y", &[1])], Answer::Committed);
    elsewhere.assert(&Append, &["value_from_nowhere"]);
}

#[test]
fn a_transaction_that_misses_its_own_appends_is_found() {
    for seen in [&[][..], &[2, 1], &[1]] {
        let mut run = sequential(vec![vec![
            append("p1/x", 1),
            append("p1/x", 2),
            read("p1/x", seen),
        ]]);
        set_final(&mut run, "p1/x", &[1, 2]);
        let findings = run.check(&Append);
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
    set_final(&mut twice, "p1/x", &[1]);
    twice.assert(&Append, &["internal", "G-single"]);
}

#[test]
fn without_reads_values_or_participants_the_verdict_is_unknown() {
    let mut unread = sequential(vec![vec![append("p1/x", 1)]]);
    set_final(&mut unread, "p1/x", &[1]);
    assert_eq!(unread.check(&Append).verdict, Verdict::Unknown);
    let mut twice = sequential(vec![
        vec![append("p1/x", 1)],
        vec![append("p1/x", 1)],
        vec![read("p1/x", &[])],
    ]);
    set_final(&mut twice, "p1/x", &[1]);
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

/// Transactions that each read a list and append to it; every list ends with eight values. With `wrong`,
/// every reader misses the last value.
fn long(transactions: u64, wrong: bool) -> SyntheticRun {
    let mut run = SyntheticRun::new();
    for value in 0..transactions {
        let list = format!("p1/x{}", value / 8);
        let before: Vec<u64> = (value / 8 * 8..value).collect();
        let seen = before.len() - usize::from(wrong && !before.is_empty());
        run.ok(
            Some(tx(value)),
            vec![read(&list, &before[..seen]), append(&list, value)],
            Answer::Committed,
        );
        if value % 8 == 7 {
            let all: Vec<u64> = before.into_iter().chain([value]).collect();
            set_final(&mut run, &list, &all);
        }
    }
    run
}

/// Counts search steps instead of measuring time, which depends on the machine. A step takes a few
/// nanoseconds.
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
