//! Invariants V1 and V2: clients and processes agree on the decision of every transaction, and the decision
//! never changes.

use std::collections::BTreeMap;

use crate::checker::transactions::{DecisionKind, Transactions, decision_of};
use crate::checker::{Case, Checker, Findings, needs};
use crate::evidence::ParticipantEvidence;
use crate::history::Tx;

pub(crate) struct Agreement;

impl Checker for Agreement {
    fn name(&self) -> &'static str {
        "agreement"
    }

    fn checks(&self) -> &'static str {
        "V1, V2: clients, nodes, journals and effects agree on one final decision for each transaction"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        needs::nodes(case, &mut findings);
        needs::participants(case, &mut findings);
        let journals = needs::journals(case, &mut findings);
        let transactions = Transactions::of(case);
        for (tx, transaction) in &transactions.known {
            findings.count("transactions", 1);
            findings.count("sightings", transaction.observations.len() as u64);
            let [commit, abort] =
                [DecisionKind::Commit, DecisionKind::Abort].map(|decision| transaction.first(decision));
            if let (Some(commit), Some(abort)) = (commit, abort) {
                let what = format!("{tx} has two decisions: {commit}; {abort}");
                findings.violate("two_decisions", what, commit.event().max(abort.event()));
            }
        }
        for (name, participant) in &journals {
            for (tx, ends) in &participant.terminal {
                let mut decisions: Vec<DecisionKind> = ends.iter().filter_map(decision_of).collect();
                decisions.dedup();
                if decisions.len() > 1 {
                    let what =
                        format!("{tx}: the journal of {name} has contradictory decisions {decisions:?}");
                    findings.violate("decision_changed", what, None);
                }
            }
        }
        compare_journals(&journals, &transactions, &mut findings);
        needs::nonzero_count(&mut findings, "transactions");
        findings
    }
}

/// Checks that the journals agree on transactions whose ids are not in the history. An id is missing if its
/// transaction was submitted under an idempotency key and never answered.
fn compare_journals(
    journals: &[(String, &ParticipantEvidence)],
    transactions: &Transactions<'_>,
    findings: &mut Findings,
) {
    let mut ended: BTreeMap<Tx, BTreeMap<DecisionKind, &str>> = BTreeMap::new();
    for (name, found) in journals {
        for (tx, ends) in &found.terminal {
            if !transactions.known.contains_key(tx) {
                let decisions = ended.entry(*tx).or_default();
                decisions.extend(
                    ends.iter()
                        .filter_map(decision_of)
                        .map(|decision| (decision, name.as_str())),
                );
            }
        }
    }
    findings.count("transactions of journals only", ended.len() as u64);
    for (tx, decisions) in ended {
        if let (Some(one), Some(other)) = (
            decisions.get(&DecisionKind::Commit),
            decisions.get(&DecisionKind::Abort),
        ) && one != other
        {
            let what =
                format!("{tx} has two decisions: the journal of {one} commits it, that of {other} aborts it");
            findings.violate("two_decisions", what, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, tx};
    use crate::history::Answer;

    #[test]
    fn one_decision_everywhere_passes() {
        SyntheticRun::with_transfers().assert(&Agreement, &[]);
    }

    #[test]
    fn a_node_that_has_another_decision_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let aborted = Answer::Aborted("presumed".to_owned());
        run.evidence.outcomes.get_mut(&3).unwrap().insert(tx(1), aborted);
        run.assert(&Agreement, &["two_decisions"]);
    }

    #[test]
    fn a_participant_with_another_decision_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let ends = vec![Answer::Aborted("timeout".to_owned())];
        run.participant("p2").terminal.insert(tx(1), ends);
        run.assert(&Agreement, &["two_decisions"]);
    }

    #[test]
    fn an_effect_of_an_abort_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let effect = run.participant("p1").effects[0].clone();
        let aborted = run.aborted();
        run.participant("p1")
            .effects
            .push(crate::evidence::EffectEvidence {
                transaction: aborted,
                ..effect
            });
        run.assert(&Agreement, &["two_decisions"]);
    }

    #[test]
    fn a_journal_with_two_decisions_is_found_without_other_evidence() {
        let mut run = SyntheticRun::with_transfers();
        let ends = vec![Answer::Aborted("no".to_owned()), Answer::Committed];
        run.participant("p2").terminal.insert(tx(777), ends);
        run.assert(&Agreement, &["decision_changed"]);
    }

    #[test]
    fn journals_that_differ_are_found_without_an_answer_to_a_client() {
        let mut run = SyntheticRun::with_transfers();
        for (name, end) in [
            ("p1", Answer::Committed),
            ("p2", Answer::Aborted("no".to_owned())),
        ] {
            run.participant(name).terminal.insert(tx(777), vec![end]);
        }
        run.assert(&Agreement, &["two_decisions"]);
        run.participant("p2")
            .terminal
            .insert(tx(777), vec![Answer::Committed]);
        run.assert(&Agreement, &[]);
    }

    #[test]
    fn two_answers_to_clients_are_found_in_the_history_alone() {
        let mut run = SyntheticRun::with_transfers();
        run.query(tx(1), 1, Answer::Aborted("no".to_owned()));
        let findings = run.assert(&Agreement, &["two_decisions"]);
        assert_eq!(
            findings.violations[0].event,
            Some(run.history.events.len() as u64 - 1)
        );
    }

    #[test]
    fn without_evidence_the_verdict_is_unknown() {
        let run = SyntheticRun::new();
        assert_eq!(run.check(&Agreement).verdict, Verdict::Unknown);
    }
}
