//! V10: a committed transaction is applied once at each member, as requested; any other transaction has no
//! effect.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::transactions::{DecisionKind, LikelyOutcome, Transaction, Transactions};
use crate::checker::unnamed::{UnnamedEffects, is_part};
use crate::checker::{Case, Checker, Findings, needs};
use crate::evidence::EffectEvidence;
use crate::history::{Kind, Step, Tx};

/// Checks effects against requests. An effect under an id that is not in the history is a violation, unless
/// an unanswered request accounts for it. One idempotency key accounts for at most one such id within its
/// retention.
pub(crate) struct ExactlyOnce;

impl Checker for ExactlyOnce {
    fn name(&self) -> &'static str {
        "exactly-once"
    }

    fn checks(&self) -> &'static str {
        "V10: a committed transaction is applied once at each member; any other has no effect"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let participants = needs::participants(case, &mut findings);
        let transactions = Transactions::of(case);
        let mut applied: BTreeMap<Tx, BTreeSet<&str>> = BTreeMap::new();
        let mut unresolved: BTreeSet<&str> = BTreeSet::new();
        for (name, participant) in &participants {
            for effect in &participant.effects {
                findings.count("effects", 1);
                let first = applied.entry(effect.transaction).or_default().insert(name);
                if !first || effect.times != 1 {
                    let what = match first {
                        true => format!(
                            "{name} has applied transaction {} {} times",
                            effect.transaction, effect.times
                        ),
                        false => format!("{name} has several effects of transaction {}", effect.transaction),
                    };
                    findings.violate("applied_again", what, None);
                }
                check_effect_was_requested(name, effect, &transactions, &mut findings);
            }
            if participant.in_doubt > 0 {
                unresolved.insert(name);
                findings.miss(format!(
                    "the outcome of {} branches in doubt at {name}",
                    participant.in_doubt
                ));
            }
        }
        let unnamed = UnnamedEffects::of(case, &transactions, &participants);
        findings.count("transactions of keys without an answer", unnamed.accounted);
        for (tx, names) in &unnamed.unexplained {
            let what = format!(
                "{tx}: {names:?} have applied an unrequested transaction, or one more than its key allows"
            );
            findings.violate("effect_without_request", what, None);
        }
        if unnamed.undetermined > 0 {
            findings.miss("the retention of keys");
        }
        let present: BTreeSet<&str> = participants.iter().map(|(name, _)| name.as_str()).collect();
        let none = BTreeSet::new();
        for (tx, transaction) in &transactions.known {
            findings.count("transactions", 1);
            let applied = applied.get(tx).unwrap_or(&none);
            let is_conclusive = |name: &&&str| present.contains(**name) && !unresolved.contains(**name);
            judge(*tx, transaction, applied, is_conclusive, &mut findings);
        }
        needs::nonzero_count(&mut findings, "transactions");
        needs::nonzero_count(&mut findings, "effects");
        findings
    }
}

/// Checks that a committed transaction was applied at all its members, and an aborted one nowhere.
fn judge(
    tx: Tx,
    transaction: &Transaction<'_>,
    applied: &BTreeSet<&str>,
    is_conclusive: impl Fn(&&&str) -> bool,
    findings: &mut Findings,
) {
    let line = transaction.attempts.first().map(|attempt| attempt.line());
    let failed =
        !transaction.attempts.is_empty() && transaction.attempts.iter().all(|a| a.kind() == Kind::Fail);
    if !applied.is_empty() && (failed || transaction.first(DecisionKind::Abort).is_some()) {
        findings.violate(
            "aborted_and_applied",
            format!("{tx} was aborted, but applied at {applied:?}"),
            line,
        );
        return;
    }
    if transaction.outcome() != LikelyOutcome::Committed {
        return;
    }
    findings.count("committed", 1);
    let Some(members) = transaction.members() else {
        return;
    };
    let lacking: Vec<&&str> = members
        .iter()
        .filter(|name| !applied.contains(**name))
        .filter(is_conclusive)
        .collect();
    if lacking.is_empty() {
        return;
    }
    let kind = if applied.is_empty() {
        "effect_lost"
    } else {
        "half_committed"
    };
    let what = format!("{tx} committed: applied at {applied:?}, not at {lacking:?}");
    findings.violate(kind, what, line);
}

/// Checks that a request of the transaction contains this effect. Skips transactions that are not in the
/// history.
fn check_effect_was_requested(
    name: &str,
    effect: &EffectEvidence,
    transactions: &Transactions<'_>,
    findings: &mut Findings,
) {
    let asks = |steps: &[Step]| is_part(name, steps, &effect.steps);
    let tx = effect.transaction;
    let Some(transaction) = transactions.known.get(&tx) else {
        return;
    };
    if !transaction.requests().into_iter().any(asks) {
        let line = transaction.attempts.first().map(|attempt| attempt.line());
        findings.violate(
            "wrong_effect",
            format!("{tx}: {name} has applied {:?}", effect.steps),
            line,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, add, transfer, tx};
    use crate::history::{Answer, Call, Style};

    #[test]
    fn one_effect_at_each_member_passes() {
        let findings = SyntheticRun::with_transfers().assert(&ExactlyOnce, &[]);
        assert!(findings.counted["committed"] > 0);
    }

    #[test]
    fn an_effect_applied_twice_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.effect("p1", tx(1)).times = 2;
        run.assert(&ExactlyOnce, &["applied_again"]);
        let mut run = SyntheticRun::with_transfers();
        let again = run.effect("p1", tx(1)).clone();
        run.participant("p1").effects.push(again);
        run.assert(&ExactlyOnce, &["applied_again"]);
    }

    #[test]
    fn a_partial_commit_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2")
            .effects
            .retain(|effect| effect.transaction != tx(1));
        run.assert(&ExactlyOnce, &["half_committed"]);
    }

    #[test]
    fn a_commit_without_effects_is_found() {
        let mut run = SyntheticRun::with_transfers();
        for name in ["p1", "p2"] {
            run.participant(name)
                .effects
                .retain(|effect| effect.transaction != tx(1));
        }
        run.assert(&ExactlyOnce, &["effect_lost"]);
    }

    #[test]
    fn an_aborted_transaction_that_was_applied_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let aborted = run.aborted();
        let mut effect = run.effect("p1", tx(1)).clone();
        effect.transaction = aborted;
        effect.steps = vec![add("", "a", -500)];
        run.participant("p1").effects.push(effect);
        run.assert(&ExactlyOnce, &["aborted_and_applied"]);
    }

    #[test]
    fn an_effect_unlike_its_request_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.effect("p1", tx(1)).steps = vec![add("", "a", -6)];
        run.assert(&ExactlyOnce, &["wrong_effect"]);
    }

    #[test]
    fn an_effect_without_a_request_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let mut effect = run.effect("p1", tx(1)).clone();
        effect.transaction = tx(999);
        effect.steps = vec![add("", "a", 77)];
        run.participant("p1").effects.push(effect);
        run.assert(&ExactlyOnce, &["effect_without_request"]);
    }

    fn keyed(transaction: Option<Tx>, key: &str, cents: i64) -> Call {
        Call::Transact {
            transaction,
            style: Style::OneShot,
            key: Some(key.to_owned()),
            steps: transfer(cents),
        }
    }

    #[test]
    fn a_key_without_an_answer_explains_one_transaction() {
        let mut run = SyntheticRun::with_transfers();
        for key in ["j", "k", "k"] {
            let open = run.begin(keyed(None, key, 3));
            run.complete_info(open);
        }
        run.apply(tx(50), &transfer(3));
        run.apply(tx(51), &transfer(3));
        let findings = run.assert(&ExactlyOnce, &[]);
        assert_eq!(findings.counted["transactions of keys without an answer"], 2);
        run.apply(tx(52), &transfer(3));
        run.assert(&ExactlyOnce, &["effect_without_request"]);
    }

    #[test]
    fn a_key_with_an_answer_explains_no_other_transaction() {
        let mut run = SyntheticRun::with_transfers();
        let first = run.begin(keyed(None, "k", 3));
        run.complete_info(first);
        let again = run.begin(keyed(Some(tx(60_050)), "k", 3));
        run.complete_ok(again, Answer::Committed);
        run.apply(tx(60_050), &transfer(3));
        run.assert(&ExactlyOnce, &[]);
        run.apply(tx(70_051), &transfer(3));
        run.assert(&ExactlyOnce, &["effect_without_request"]);
        // The key's retention may have expired in between.
        run.evidence.retention_ms = Some(10_000);
        run.assert(&ExactlyOnce, &[]);
        run.evidence.retention_ms = None;
        assert_eq!(run.check(&ExactlyOnce).verdict, Verdict::Unknown);
    }

    #[test]
    fn an_effect_of_a_refused_request_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let refused = run.begin(keyed(None, "k", 3));
        run.complete_fail(refused, None);
        run.assert(&ExactlyOnce, &[]);
        run.apply(tx(50), &transfer(3));
        run.assert(&ExactlyOnce, &["effect_without_request"]);
    }

    #[test]
    fn a_refused_request_under_the_same_id_hides_no_partial_commit() {
        let mut run = SyntheticRun::with_transfers();
        let refused = Answer::Aborted("another request".to_owned());
        run.fail(Some(tx(1)), transfer(6), Some(refused));
        run.assert(&ExactlyOnce, &[]);
        run.participant("p2")
            .effects
            .retain(|effect| effect.transaction != tx(1));
        run.assert(&ExactlyOnce, &["half_committed"]);
    }

    #[test]
    fn branches_in_doubt_leave_the_verdict_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2")
            .effects
            .retain(|effect| effect.transaction != tx(1));
        run.participant("p2").in_doubt = 1;
        assert_eq!(run.check(&ExactlyOnce).verdict, Verdict::Unknown);
    }

    #[test]
    fn without_a_participants_answer_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").answered = false;
        assert_eq!(run.check(&ExactlyOnce).verdict, Verdict::Unknown);
    }
}
