//! V19: requests with the same idempotency key or id and the same content are one transaction with one
//! effect; a different request under the same key or id has no effect.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::transactions::{Attempt, DecisionKind, LikelyOutcome, Transactions, same_request};
use crate::checker::unnamed::{UnnamedEffects, apart_ms};
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::{Answer, Step, Tx};

pub(crate) struct Keys;

impl Checker for Keys {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn checks(&self) -> &'static str {
        "V19: one key is one transaction, with one outcome and one effect; another request under it has none"
    }

    /// Applies if a request has a key or was retried.
    fn applies(&self, case: &Case<'_>) -> bool {
        let transactions = Transactions::of(case);
        let keyed = |event: &crate::history::Event| event.call.key().is_some();
        case.history.events.iter().any(keyed)
            || transactions
                .known
                .values()
                .any(|transaction| transaction.attempts.len() > 1)
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let participants = needs::participants(case, &mut findings);
        let transactions = Transactions::of(case);
        let mut keys: BTreeMap<&str, Vec<Attempt<'_>>> = BTreeMap::new();
        let attempts = transactions
            .known
            .values()
            .flat_map(|transaction| &transaction.attempts);
        for attempt in attempts.chain(&transactions.unnamed) {
            if let Some(key) = attempt.call().key() {
                keys.entry(key).or_default().push(*attempt);
            }
        }
        let applied: BTreeSet<Tx> = participants
            .iter()
            .flat_map(|(_, found)| found.effects.iter().map(|effect| effect.transaction))
            .collect();
        for (key, attempts) in &keys {
            findings.count("keys", 1);
            findings.count("repetitions", attempts.len() as u64 - 1);
            for attempts in split_by_retention(attempts, case.evidence.retention_ms) {
                check_one_transaction(key, &attempts, &transactions, &applied, &mut findings);
                check_one_request(&format!("key {key}"), &attempts, &mut findings);
            }
        }
        for (tx, transaction) in &transactions.known {
            if transaction.attempts.len() > 1 {
                findings.count("repetitions", transaction.attempts.len() as u64 - 1);
                check_one_request(&format!("id {tx}"), &transaction.attempts, &mut findings);
                check_one_outcome(*tx, &transaction.attempts, &transaction.requests(), &mut findings);
            }
        }
        let unnamed = UnnamedEffects::of(case, &transactions, &participants);
        for (tx, under) in &unnamed.matching_keys {
            let what = format!(
                "{tx} has effects; it was requested under {under:?}, which belong to other transactions"
            );
            findings.violate("effects_beside_the_key", what, None);
        }
        if unnamed.undetermined > 0 {
            findings.miss("the retention of keys");
        }
        needs::nonzero_count(&mut findings, "repetitions");
        findings
    }
}

/// Groups a key's requests whose transaction id is known. A new group starts wherever the key may have
/// expired since the previous id.
fn split_by_retention<'a>(attempts: &[Attempt<'a>], window_ms: Option<u64>) -> Vec<Vec<Attempt<'a>>> {
    let mut reported: Vec<(Tx, Attempt<'a>)> = attempts
        .iter()
        .filter_map(|attempt| Some((attempt.call().transaction()?, *attempt)))
        .collect();
    reported.sort_by_key(|(tx, _)| *tx);
    let together = |one: &(Tx, Attempt<'a>), next: &(Tx, Attempt<'a>)| {
        window_ms.is_none_or(|window_ms| apart_ms(one.0, next.0) < window_ms)
    };
    reported
        .chunk_by(together)
        .map(|group| group.iter().map(|(_, attempt)| *attempt).collect())
        .collect()
}

/// Checks that a key stands for one transaction, apart from aborted attempts that have left it open.
fn check_one_transaction(
    key: &str,
    attempts: &[Attempt<'_>],
    transactions: &Transactions<'_>,
    applied: &BTreeSet<Tx>,
    findings: &mut Findings,
) {
    let line = attempts.iter().map(Attempt::line).max();
    let ids: BTreeSet<Tx> = attempts
        .iter()
        .filter(|a| a.decision().is_some() && !a.left_key_open())
        .filter_map(|a| a.call().transaction())
        .collect();
    if ids.len() > 1 {
        let what = format!(
            "key {key} was answered with {} transactions: {}",
            ids.len(),
            format_ids(&ids)
        );
        findings.violate("two_transactions", what, line);
    }
    // Includes requests without an answer.
    let all: BTreeSet<Tx> = attempts.iter().filter_map(|a| a.call().transaction()).collect();
    let happened = |tx: &Tx| {
        let committed = transactions
            .known
            .get(tx)
            .is_some_and(|known| known.outcome() == LikelyOutcome::Committed);
        committed || applied.contains(tx)
    };
    let effects: BTreeSet<Tx> = all.into_iter().filter(happened).collect();
    if effects.len() > 1 {
        let what = format!(
            "key {key} has the effects of {} transactions: {}",
            effects.len(),
            format_ids(&effects)
        );
        findings.violate("two_effects", what, line);
    }
}

/// Checks that all retries of a request receive the same outcome.
fn check_one_outcome(tx: Tx, attempts: &[Attempt<'_>], requests: &[&[Step]], findings: &mut Findings) {
    for request in requests {
        let same = attempts
            .iter()
            .filter(|attempt| same_request(attempt.call().steps(), request));
        let reported: BTreeMap<DecisionKind, u64> = same
            .filter_map(Attempt::decision)
            .map(|(decision, event)| (decision, event.index))
            .collect();
        if reported.len() > 1 {
            let what = format!("{tx} was reported as {:?}", reported.keys().collect::<Vec<_>>());
            findings.violate("two_outcomes", what, reported.values().max().copied());
        }
    }
}

/// Checks that only one request committed under a key or id.
fn check_one_request(name: &str, attempts: &[Attempt<'_>], findings: &mut Findings) {
    let mut requests: Vec<&[Step]> = Vec::new();
    for attempt in attempts
        .iter()
        .filter(|a| matches!(a.answer(), Some((Answer::Committed, _))))
    {
        let steps = attempt.call().steps();
        if !requests.iter().any(|known| same_request(known, steps)) {
            requests.push(steps);
        }
        if requests.len() == 2 {
            let what = format!("{name} was reported as committed for two requests: {requests:?}");
            findings.violate("two_requests", what, Some(attempt.line()));
        }
    }
}

fn format_ids(ids: &BTreeSet<Tx>) -> String {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    ids.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, transfer, tx};
    use crate::history::{Call, Style};

    fn keyed(transaction: Option<Tx>, cents: i64) -> Call {
        Call::Transact {
            transaction,
            style: Style::OneShot,
            key: Some("k".to_owned()),
            steps: transfer(cents),
        }
    }

    /// Two concurrent requests with the same key, and a later one with different content, which was refused.
    fn keyed_run() -> SyntheticRun {
        let mut run = SyntheticRun::new();
        let [one, two] = [0, 1].map(|_| run.begin(keyed(Some(tx(1)), 5)));
        run.complete_ok(one, Answer::Committed);
        run.complete_ok(two, Answer::Committed);
        run.apply(tx(1), &transfer(5));
        let other = run.begin(keyed(None, 6));
        run.complete_fail(other, None);
        run
    }

    #[test]
    fn one_key_is_one_transaction() {
        let findings = keyed_run().assert(&Keys, &[]);
        assert_eq!(findings.counted["keys"], 1);
    }

    #[test]
    fn a_key_that_became_two_transactions_is_found() {
        let mut run = keyed_run();
        let again = run.begin(keyed(Some(tx(2)), 5));
        run.complete_ok(again, Answer::Committed);
        run.assert(&Keys, &["two_transactions", "two_effects"]);
    }

    #[test]
    fn only_one_attempt_under_a_key_has_effects() {
        let mut run = SyntheticRun::new();
        run.attempt(tx(1), Answer::Aborted("busy".to_owned()), None);
        let mut open = run.clone();
        run.attempt(tx(2), Answer::Committed, Some("a"));
        run.apply(tx(2), &transfer(5));
        run.assert(&Keys, &[]);
        run.apply(tx(1), &transfer(5));
        run.assert(&Keys, &["two_effects"]);
        // An open key explains the effects of one later attempt, if a call got no answer.
        open.apply(tx(2), &transfer(5));
        open.assert(&Keys, &["effects_beside_the_key"]);
        let again = open.begin(keyed(None, 5));
        open.complete_info(again);
        open.assert(&Keys, &[]);
        open.apply(tx(3), &transfer(5));
        open.assert(&Keys, &["effects_beside_the_key"]);
    }

    #[test]
    fn a_key_can_be_reused_after_its_retention() {
        let mut run = keyed_run();
        let again = run.begin(keyed(Some(tx(20_001)), 6));
        run.complete_ok(again, Answer::Committed);
        run.apply(tx(20_001), &transfer(6));
        run.assert(&Keys, &["two_transactions", "two_effects", "two_requests"]);
        run.evidence.retention_ms = Some(20_000);
        run.assert(&Keys, &[]);
    }

    #[test]
    fn the_effect_of_an_unanswered_retry_is_found() {
        let mut run = keyed_run();
        let again = run.begin(keyed(None, 5));
        run.complete_info(again);
        run.assert(&Keys, &[]);
        // The effect of the retry is stored under the id that the retry had proposed, which only the
        // participants have recorded.
        run.apply(tx(2), &transfer(5));
        run.assert(&Keys, &["effects_beside_the_key"]);
    }

    #[test]
    fn the_effect_of_another_request_that_was_refused_is_found() {
        let mut run = keyed_run();
        run.apply(tx(2), &transfer(6));
        run.assert(&Keys, &["effects_beside_the_key"]);
    }

    #[test]
    fn two_outcomes_of_a_request_are_found_despite_id_reuse() {
        let mut run = SyntheticRun::with_transfers();
        let no = || Some(Answer::Aborted("no".to_owned()));
        run.fail(Some(tx(1)), transfer(6), no());
        run.assert(&Keys, &[]);
        run.fail(Some(tx(1)), transfer(5), no());
        run.assert(&Keys, &["two_outcomes"]);
    }

    #[test]
    fn another_request_that_was_accepted_is_found() {
        let mut run = keyed_run();
        let other = run.begin(keyed(Some(tx(1)), 6));
        run.complete_ok(other, Answer::Committed);
        run.assert(&Keys, &["two_requests"]);
    }

    #[test]
    fn another_request_under_the_same_id_that_was_accepted_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.ok(Some(tx(1)), transfer(6), Answer::Committed);
        run.assert(&Keys, &["two_requests"]);
    }

    #[test]
    fn a_retry_with_another_outcome_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.fail(Some(tx(1)), transfer(5), Some(Answer::Aborted("no".to_owned())));
        run.assert(&Keys, &["two_outcomes"]);
    }

    #[test]
    fn keys_applies_to_histories_with_retries() {
        assert!(!Keys.applies(&SyntheticRun::with_transfers().case()));
        assert!(Keys.applies(&keyed_run().case()));
        let mut alone = SyntheticRun::new();
        let _ = alone.begin(keyed(None, 1));
        assert!(Keys.applies(&alone.case()));
        assert_eq!(alone.check(&Keys).verdict, Verdict::Unknown);
    }
}
