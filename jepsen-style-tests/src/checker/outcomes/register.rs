//! V9: the decision of each transaction is a write-once linearizable register.

use super::durability::{check_expiry, unix_ms};
use crate::checker::transactions::{Attempt, DecisionKind, Transaction, Transactions};
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::{Answer, Call, Tx};

/// A write-once register can be checked in linear time. The first operation to complete with a decision fixes
/// the register's value. Any other decision is a violation, and so is a query that starts after that
/// completion and finds no decision. Operations with an unknown outcome may take effect at any time, or
/// never.
pub(crate) struct Register;

impl Checker for Register {
    fn name(&self) -> &'static str {
        "register"
    }

    fn checks(&self) -> &'static str {
        "V9: the decision on each transaction is a linearizable register, written once"
    }

    fn applies(&self, case: &Case<'_>) -> bool {
        let asks = |call: &Call| matches!(call, Call::Query { .. } | Call::Abort { .. });
        case.history.events.iter().any(|event| asks(&event.call))
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let transactions = Transactions::of(case);
        let all_ids_known = transactions.unnamed.is_empty();
        for (tx, transaction) in &transactions.known {
            findings.count("registers", 1);
            judge(*tx, transaction, all_ids_known, case, &mut findings);
        }
        needs::nonzero_count(&mut findings, "answers");
        findings
    }
}

/// Checks one transaction. `all_ids_known` is true if every request in the history has a known transaction
/// id.
fn judge(
    tx: Tx,
    transaction: &Transaction<'_>,
    all_ids_known: bool,
    case: &Case<'_>,
    findings: &mut Findings,
) {
    let operations: Vec<Attempt<'_>> = transaction.operations();
    let mut read: Vec<(u64, DecisionKind)> = operations
        .iter()
        .filter_map(|operation| operation.decision())
        .map(|(decision, event)| (event.index, decision))
        .collect();
    read.sort_unstable();
    let answered = operations
        .iter()
        .filter(|operation| operation.answer().is_some())
        .count();
    findings.count("answers", answered as u64);
    for operation in &operations {
        if let Some((Answer::Expired, event)) = operation.answer() {
            let at = unix_ms(case, event.time_ns);
            let source = format!("line {}", event.index);
            check_expiry(tx, &source, at, Some(event.index), case, findings);
        }
    }
    let Some(&(first, value)) = read.first() else {
        return;
    };
    if let Some((line, other)) = read.iter().find(|(_, decision)| *decision != value) {
        let what = format!("{tx}: line {first} read {value}, line {line} read {other}");
        findings.violate("two_values", what, Some(*line));
    }
    for operation in &operations {
        if let Some((Answer::Undecided, event)) = operation.answer()
            && operation.invoked.index > first
        {
            let what = format!(
                "{tx}: line {first} had read {value}; the query in line {} started later, and line {} found none",
                operation.invoked.index, event.index
            );
            findings.violate("stale_read", what, Some(event.index));
        }
    }
    // The cluster may abort unilaterally, but a commit needs a request.
    let asked = transaction
        .attempts
        .iter()
        .any(|attempt| attempt.invoked.index < first);
    if value == DecisionKind::Commit && all_ids_known && !asked {
        let what = format!("{tx}: line {first} read commit before the transaction was requested");
        findings.violate("value_from_nowhere", what, Some(first));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, transfer, tx};

    fn aborted() -> Answer {
        Answer::Aborted("requested".to_owned())
    }

    #[test]
    fn undecided_then_one_decision_passes() {
        let mut run = SyntheticRun::new();
        let asked = run.invoke(Some(tx(1)), transfer(1));
        run.query(tx(1), 1, Answer::Undecided);
        run.query(tx(1), 2, Answer::Committed);
        run.complete_ok(asked, Answer::Committed);
        run.query(tx(1), 3, Answer::Committed);
        run.request_abort(tx(1), Answer::Committed);
        run.query(tx(1), 3, Answer::Expired);
        run.assert(&Register, &["expired_too_early"]);
        run.evidence.retention_ms = Some(20_000);
        run.assert(&Register, &[]);
        run.evidence.retention_ms = None;
        assert_eq!(run.check(&Register).verdict, Verdict::Unknown);
    }

    #[test]
    fn the_owner_of_a_reused_id_is_still_checked() {
        let mut run = SyntheticRun::new();
        run.ok(Some(tx(1)), transfer(1), Answer::Committed);
        run.fail(Some(tx(1)), transfer(2), Some(aborted()));
        run.assert(&Register, &[]);
        run.fail(Some(tx(1)), transfer(1), Some(aborted()));
        run.assert(&Register, &["two_values"]);
    }

    #[test]
    fn a_query_that_overlaps_the_first_read_may_find_nothing() {
        let mut run = SyntheticRun::new();
        let asked = run.invoke(Some(tx(1)), transfer(1));
        let query = run.invoke_query(tx(1), 1);
        run.complete_ok(asked, Answer::Committed);
        run.complete_ok(query, Answer::Undecided);
        run.assert(&Register, &[]);
    }

    #[test]
    fn undecided_after_a_decision_is_a_stale_read() {
        let mut run = SyntheticRun::new();
        run.info(Some(tx(1)), transfer(1));
        run.query(tx(1), 1, Answer::Committed);
        run.query(tx(1), 2, Answer::Undecided);
        run.assert(&Register, &["stale_read"]);
    }

    #[test]
    fn two_values_are_found() {
        let mut run = SyntheticRun::new();
        run.info(Some(tx(1)), transfer(1));
        run.query(tx(1), 1, Answer::Committed);
        run.request_abort(tx(1), aborted());
        run.assert(&Register, &["two_values"]);
    }

    #[test]
    fn a_commit_without_a_request_is_found_and_an_abort_is_allowed() {
        let mut run = SyntheticRun::new();
        run.query(tx(1), 1, Answer::Committed);
        run.ok(Some(tx(1)), transfer(1), Answer::Committed);
        run.assert(&Register, &["value_from_nowhere"]);
        let mut run = SyntheticRun::new();
        run.query(tx(1), 1, aborted());
        run.assert(&Register, &[]);
    }

    #[test]
    fn a_refusal_of_another_request_under_the_same_id_is_not_a_value() {
        let mut run = SyntheticRun::new();
        run.ok(Some(tx(1)), transfer(1), Answer::Committed);
        run.fail(Some(tx(1)), transfer(2), Some(aborted()));
        run.query(tx(1), 1, Answer::Committed);
        run.assert(&Register, &[]);
    }

    #[test]
    fn register_applies_to_queries_and_needs_an_answer() {
        let mut run = SyntheticRun::with_transfers();
        assert!(!Register.applies(&run.case()));
        let _ = run.invoke_query(tx(999), 1);
        assert!(Register.applies(&run.case()));
        let mut run = SyntheticRun::new();
        let _ = run.invoke_query(tx(999), 1);
        assert_eq!(run.check(&Register).verdict, Verdict::Unknown);
    }
}
