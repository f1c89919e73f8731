//! V6, V8: despite all kills and power losses of the run, every node keeps each outcome reported to a client
//! for the whole retention, and each reported commit is in the journal of every member.

use crate::checker::quiet::MS;
use crate::checker::transactions::{DecisionKind, Transactions, decision_of};
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::{Answer, Tx};

pub(crate) struct Durability;

impl Checker for Durability {
    fn name(&self) -> &'static str {
        "durability"
    }

    fn checks(&self) -> &'static str {
        "V6, V8: every node knows the outcomes that clients received, and every member's journal has the commits"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let nodes = needs::nodes(case, &mut findings);
        let journals = needs::journals(case, &mut findings);
        for (node, outcomes) in &case.evidence.outcomes {
            for (tx, _) in outcomes.iter().filter(|(_, answer)| **answer == Answer::Expired) {
                let at = case.evidence.asked_unix_ms;
                check_expiry(*tx, &format!("node c{node}"), at, None, case, &mut findings);
            }
        }
        for (tx, transaction) in &Transactions::of(case).known {
            for reported in [DecisionKind::Commit, DecisionKind::Abort] {
                let Some(event) = transaction.reported(reported) else {
                    continue;
                };
                findings.count("acknowledged", 1);
                let line = Some(event.index);
                for node in &nodes {
                    let answer = case
                        .evidence
                        .outcomes
                        .get(node)
                        .and_then(|outcomes| outcomes.get(tx));
                    check_node_outcome(*tx, reported, *node, answer, line, &mut findings);
                }
                let members = match reported {
                    DecisionKind::Commit => transaction.members().unwrap_or_default(),
                    DecisionKind::Abort => Default::default(),
                };
                for (name, found) in journals
                    .iter()
                    .filter(|(name, _)| members.contains(name.as_str()))
                {
                    let ends = found.terminal.get(tx);
                    let committed = ends.is_some_and(|ends| ends.contains(&Answer::Committed));
                    findings.count("journal records", u64::from(committed));
                    if !committed && found.in_doubt == 0 {
                        let what = format!(
                            "line {} reported the commit of {tx}; the journal of {name} does not have it",
                            event.index
                        );
                        findings.violate("commit_lost_at_participant", what, line);
                    }
                }
            }
        }
        for (name, found) in &journals {
            if found.in_doubt > 0 {
                findings.miss(format!(
                    "the outcome of {} branches in doubt at {name}",
                    found.in_doubt
                ));
            }
        }
        needs::nonzero_count(&mut findings, "acknowledged");
        findings
    }
}

fn check_node_outcome(
    tx: Tx,
    reported: DecisionKind,
    node: u64,
    answer: Option<&Answer>,
    line: Option<u64>,
    findings: &mut Findings,
) {
    match answer {
        None => findings.miss(format!("the answer of node c{node} about {tx}")),
        // `expiry::judge` checks this answer.
        Some(Answer::Expired) => {}
        Some(Answer::Undecided) => {
            let what = format!("a client received {reported} for {tx}; node c{node} has no decision");
            findings.violate("acknowledged_lost", what, line);
        }
        Some(answer) if decision_of(answer) == Some(reported) => findings.count("confirmed", 1),
        Some(answer) => {
            let what = format!("a client received {reported} for {tx}; node c{node} answers {answer:?}");
            findings.violate("acknowledged_changed", what, line);
        }
    }
}

/// Tolerance between successive clock readings on one machine.
pub(super) const SLACK_MS: u64 = 1_000;

/// Checks that an `Expired` answer, given no later than `at` (Unix milliseconds), did not come too early.
///
/// The retention window of a finished transaction starts at the timestamp in its id, whichever node generated
/// the id. Comparing with real time is sound, because cluster time does not run ahead of it while at most one
/// clock is wrong.
pub(super) fn check_expiry(
    tx: Tx,
    source: &str,
    at: Option<u64>,
    line: Option<u64>,
    case: &Case<'_>,
    findings: &mut Findings,
) {
    let (Some(at), Some(window)) = (at, case.evidence.retention_ms) else {
        findings.miss("the retention of nodes, or the time of the queries");
        return;
    };
    let age = at.saturating_sub(tx.0.timestamp().unix_ms());
    if age.saturating_add(SLACK_MS) >= window {
        findings.count("expired", 1);
        return;
    }
    let what = format!("{source} answers Expired for {tx}, {age} ms after its start");
    findings.violate("expired_too_early", what, line);
}

/// Converts a time of the history to Unix milliseconds.
pub(super) fn unix_ms(case: &Case<'_>, time_ns: u64) -> Option<u64> {
    Some(case.evidence.began_unix_ms?.saturating_add(time_ns / MS))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, tx};

    #[test]
    fn decisions_that_all_nodes_know_are_durable() {
        let findings = SyntheticRun::with_transfers().assert(&Durability, &[]);
        assert_eq!(findings.counted["confirmed"], 21);
        assert_eq!(findings.counted["journal records"], 12);
    }

    #[test]
    fn a_decision_that_a_node_lost_is_found() {
        for tx in [tx(1), SyntheticRun::with_transfers().aborted()] {
            let mut run = SyntheticRun::with_transfers();
            run.evidence
                .outcomes
                .get_mut(&2)
                .unwrap()
                .insert(tx, Answer::Undecided);
            run.assert(&Durability, &["acknowledged_lost"]);
        }
    }

    #[test]
    fn a_decision_that_a_node_forgot_too_early_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence
            .outcomes
            .get_mut(&2)
            .unwrap()
            .insert(tx(1), Answer::Expired);
        run.assert(&Durability, &["expired_too_early"]);
        // With a shorter retention `Expired` is correct, but only after the retention window has passed.
        run.evidence.retention_ms = Some(20_000);
        run.assert(&Durability, &[]);
        run.evidence.asked_unix_ms = Some(18_000);
        run.assert(&Durability, &["expired_too_early"]);
        run.evidence.retention_ms = None;
        assert_eq!(run.check(&Durability).verdict, Verdict::Unknown);
    }

    #[test]
    fn a_decision_that_a_node_changed_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let other = Answer::Aborted("presumed".to_owned());
        run.evidence.outcomes.get_mut(&2).unwrap().insert(tx(1), other);
        run.assert(&Durability, &["acknowledged_changed"]);
    }

    #[test]
    fn a_commit_that_a_journal_lost_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").terminal.remove(&tx(1));
        run.assert(&Durability, &["commit_lost_at_participant"]);
    }

    #[test]
    fn without_a_nodes_answers_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence.outcomes.get_mut(&2).unwrap().remove(&tx(1));
        assert_eq!(run.check(&Durability).verdict, Verdict::Unknown);
        let mut run = SyntheticRun::with_transfers();
        run.evidence.outcomes.remove(&2);
        assert_eq!(run.check(&Durability).verdict, Verdict::Unknown);
    }
}
