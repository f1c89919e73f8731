//! V26: a transaction reported as failed has no effect, and one reported as committed has all its effects.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::transactions::{DecisionKind, ObservationSource, Transaction, Transactions};
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::{Call, Kind, Tx};

/// Compares the answers that clients received with the effects in the stores. It therefore finds lost data
/// even if nodes and journals agree with the answers.
pub(crate) struct HonestUnknowns;

impl Checker for HonestUnknowns {
    fn name(&self) -> &'static str {
        "honest-unknowns"
    }

    fn checks(&self) -> &'static str {
        "V26: reported as aborted means no effect, reported as committed means every effect, anything else is unknown"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        needs::nodes(case, &mut findings);
        let participants = needs::participants(case, &mut findings);
        let mut effects: BTreeMap<Tx, BTreeSet<&str>> = BTreeMap::new();
        for (name, participant) in &participants {
            for effect in &participant.effects {
                effects.entry(effect.transaction).or_default().insert(name);
            }
        }
        let none = BTreeSet::new();
        for (tx, transaction) in &Transactions::of(case).known {
            let effects = effects.get(tx).unwrap_or(&none);
            for attempt in &transaction.attempts {
                let line = attempt.line();
                let reported = attempt.decision().map(|(decision, _)| decision);
                match (attempt.kind(), reported) {
                    (Kind::Info | Kind::Invoke, _) => findings.count("unknown", 1),
                    (Kind::Ok, Some(DecisionKind::Commit)) => {
                        findings.count("reported committed", 1);
                        let members = transaction.members().unwrap_or_default();
                        let lacks = |(name, found): &&(String, &crate::evidence::ParticipantEvidence)| {
                            members.contains(name.as_str())
                                && found.in_doubt == 0
                                && !effects.contains(name.as_str())
                        };
                        if let Some((name, _)) = participants.iter().find(lacks) {
                            let what =
                                format!("{tx} was reported as committed, but {name} has not applied it");
                            findings.violate("committed_without_effect", what, Some(line));
                        }
                    }
                    (Kind::Ok, _) => {
                        let what = format!("{tx} completed as ok without a reported commit");
                        findings.violate("ok_without_commit", what, Some(line));
                    }
                    (Kind::Fail, reported) => {
                        findings.count("reported failed", 1);
                        // A retry may be refused while the transaction runs, so a refusal is conclusive only
                        // if there was no other call.
                        let only = transaction.attempts.len() == 1;
                        if reported == Some(DecisionKind::Commit) || only && committed(transaction, effects) {
                            let what = format!(
                                "{tx} was reported as failed, but it committed (effects at {effects:?})"
                            );
                            findings.violate("failed_and_committed", what, Some(line));
                        }
                    }
                }
            }
            for question in &transaction.questions {
                if let (Call::Abort { .. }, Some((DecisionKind::Abort, event))) =
                    (question.call(), question.decision())
                    && !effects.is_empty()
                    && transaction.requests().len() <= 1
                {
                    let what = format!("{tx} was reported as aborted, but has effects at {effects:?}");
                    findings.violate("aborted_with_effect", what, Some(event.index));
                }
            }
        }
        let replies = ["unknown", "reported committed", "reported failed"];
        let replies = replies
            .iter()
            .filter_map(|what| findings.counted.get(*what))
            .sum();
        findings.count("replies", replies);
        needs::nonzero_count(&mut findings, "replies");
        findings
    }
}

/// Whether a node, a journal or an effect shows that the transaction committed.
fn committed(transaction: &Transaction<'_>, effects: &BTreeSet<&str>) -> bool {
    let elsewhere = |at| {
        matches!(
            at,
            ObservationSource::Node(_) | ObservationSource::Journal(_) | ObservationSource::Applied(_)
        )
    };
    let seen = transaction
        .observations
        .iter()
        .any(|observation| observation.decision == DecisionKind::Commit && elsewhere(observation.at));
    seen || !effects.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, transfer, tx};
    use crate::history::Answer;

    #[test]
    fn an_unknown_outcome_passes() {
        let mut run = SyntheticRun::with_transfers();
        run.info(Some(tx(50)), transfer(1));
        run.apply(tx(50), &transfer(1));
        let findings = run.assert(&HonestUnknowns, &[]);
        assert_eq!(findings.counted["unknown"], 1);
    }

    #[test]
    fn a_timeout_reported_as_an_abort_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.fail(
            Some(tx(50)),
            transfer(1),
            Some(Answer::Aborted("timeout".to_owned())),
        );
        run.apply(tx(50), &transfer(1));
        run.assert(&HonestUnknowns, &["failed_and_committed"]);
    }

    #[test]
    fn a_commit_without_a_request_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.fail(Some(tx(50)), transfer(1), Some(Answer::Committed));
        run.apply(tx(50), &transfer(1));
        run.assert(&HonestUnknowns, &["failed_and_committed"]);
    }

    #[test]
    fn a_refused_transaction_that_committed_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.fail(Some(tx(50)), transfer(1), None);
        run.evidence
            .outcomes
            .get_mut(&1)
            .unwrap()
            .insert(tx(50), Answer::Committed);
        run.assert(&HonestUnknowns, &["failed_and_committed"]);
    }

    #[test]
    fn a_refused_retry_says_nothing_about_the_first_call() {
        let mut run = SyntheticRun::with_transfers();
        run.fail(Some(tx(1)), transfer(5), None);
        run.assert(&HonestUnknowns, &[]);
    }

    #[test]
    fn a_commit_without_effects_is_reported() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2")
            .effects
            .retain(|effect| effect.transaction != tx(1));
        run.assert(&HonestUnknowns, &["committed_without_effect"]);
    }

    #[test]
    fn a_requested_abort_with_effects_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.info(Some(tx(50)), transfer(1));
        run.apply(tx(50), &transfer(1));
        run.request_abort(tx(50), Answer::Aborted("requested".to_owned()));
        run.assert(&HonestUnknowns, &["aborted_with_effect"]);
    }

    #[test]
    fn an_ok_without_a_commit_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.ok(Some(tx(50)), transfer(1), Answer::Undecided);
        run.assert(&HonestUnknowns, &["ok_without_commit"]);
    }

    #[test]
    fn without_the_participants_state_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence.participants.clear();
        assert_eq!(run.check(&HonestUnknowns).verdict, Verdict::Unknown);
    }
}
