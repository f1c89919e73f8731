//! V19 for keys with several attempts: a commit or a refusal is final, every later call or lookup gets the
//! same bytes, and the results are those of the runs that took effect.
//!
//! That only one attempt has effects is checked by `keys`.

use std::collections::BTreeMap;

use super::durability::{SLACK_MS, unix_ms};
use crate::checker::transactions::Attempt;
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::{Answer, Call, Event, FinalAnswer, Tx};

pub(crate) struct Answers;

/// The results that are stored with the effects of each transaction, by participant.
type Applied<'a> = BTreeMap<Tx, Vec<(&'a String, &'a String)>>;

impl Checker for Answers {
    fn name(&self) -> &'static str {
        "answers"
    }

    fn checks(&self) -> &'static str {
        "V19: a key's commit or refusal is final, always has the same bytes, and these come from the run that took effect"
    }

    fn applies(&self, case: &Case<'_>) -> bool {
        case.history.events.iter().any(|event| event.call.has_attempts())
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let participants = needs::participants(case, &mut findings);
        let mut applied = Applied::new();
        for (name, found) in &participants {
            for effect in &found.effects {
                let results = applied.entry(effect.transaction).or_default();
                results.push((name, &effect.result));
            }
        }
        let mut first: BTreeMap<&str, (&Event, &FinalAnswer)> = BTreeMap::new();
        for (key, invoked, event) in answers_under_keys(case) {
            let retained = first
                .get(key)
                .filter(|(_, answer)| is_retained(answer, event, case));
            match (retained.copied(), &event.final_answer) {
                (None, None) => findings.count("open", 1),
                (None, Some(answer)) => drop(first.insert(key, (event, answer))),
                (Some((earlier, _)), None) if invoked.index < earlier.index => {}
                (Some((earlier, expected)), answer) => {
                    findings.count("repeated answers", 1);
                    if (answer.as_ref(), &event.answer) != (Some(expected), &earlier.answer) {
                        let what = format!(
                            "key {key} had the final answer {expected:?} in line {}, and then {:?} with {answer:?}",
                            earlier.index, event.answer
                        );
                        findings.violate("answer_changed", what, Some(event.index));
                    }
                }
            }
            check_values(event, &applied, &mut findings);
        }
        needs::nonzero_count(&mut findings, "final answers");
        findings
    }
}

/// Checks that the values in a final answer are those that the stores gave.
fn check_values(event: &Event, applied: &Applied<'_>, findings: &mut Findings) {
    let Some(FinalAnswer { transaction, values }) = &event.final_answer else {
        return;
    };
    findings.count("final answers", 1);
    if event.answer != Some(Answer::Committed) {
        findings.count("refusals", 1);
        // A store's value begins with the id of its attempt.
        let id = transaction.to_string();
        if !values.values().any(|value| value.starts_with(&id)) {
            let what = format!("{transaction} was refused with {values:?}, which no store gave it");
            findings.violate("wrong_refusal", what, Some(event.index));
        }
        return;
    }
    for (name, result) in applied.get(transaction).into_iter().flatten() {
        let received = values.get(*name);
        if received != Some(*result) {
            let what =
                format!("{transaction}: {name} applied the run {result:?}, and a client got {received:?}");
            findings.violate("wrong_result", what, Some(event.index));
        }
    }
}

/// The key, invocation and completion of each answered lookup or call with attempts, in order of completion.
fn answers_under_keys<'a>(case: &Case<'a>) -> Vec<(&'a str, &'a Event, &'a Event)> {
    let mut answers = Vec::new();
    for (invoked, completed) in case.history.operations() {
        let (call, attempt) = (&invoked.call, Attempt { invoked, completed });
        if let (Some(key), Some((_, event))) = (call.key(), attempt.answer())
            && (call.has_attempts() || matches!(call, Call::LookUp { .. }))
        {
            answers.push((key, invoked, event));
        }
    }
    answers.sort_by_key(|(_, _, event)| event.index);
    answers
}

/// Whether the cluster still had to know this answer at the time of an event.
fn is_retained(answer: &FinalAnswer, event: &Event, case: &Case<'_>) -> bool {
    let (Some(at), Some(window)) = (unix_ms(case, event.time_ns), case.evidence.retention_ms) else {
        return true;
    };
    let age = at.saturating_sub(answer.transaction.0.timestamp().unix_ms());
    age.saturating_add(SLACK_MS) < window
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::synthetic_run::{SyntheticRun, transfer, tx};

    fn aborted() -> Answer {
        Answer::Aborted("no".to_owned())
    }

    fn lose_last_values(run: &mut SyntheticRun) {
        let last = run.history.events.last_mut().unwrap();
        last.final_answer.as_mut().unwrap().values.clear();
    }

    #[test]
    fn every_answer_has_the_result_of_the_run_that_took_effect() {
        let mut run = SyntheticRun::new();
        run.attempt(tx(1), aborted(), None);
        for _ in 0..2 {
            run.attempt(tx(2), Answer::Committed, Some("a"));
        }
        run.apply(tx(2), &transfer(5)[..1]);
        run.effect("p1", tx(2)).result = format!("{}/a", tx(2));
        run.assert(&Answers, &[]);
        let mut lost = run.clone();
        lose_last_values(&mut lost);
        lost.assert(&Answers, &["answer_changed", "wrong_result"]);
        run.effect("p1", tx(2)).result = format!("{}/b", tx(2));
        run.assert(&Answers, &["wrong_result"]);
    }

    #[test]
    fn a_refusal_is_final_and_keeps_its_value() {
        let mut refused = SyntheticRun::new();
        refused.attempt(tx(1), aborted(), Some("a"));
        for (number, answer, value, found) in [
            (1, aborted(), Some("a"), None),
            (1, aborted(), Some("b"), Some("answer_changed")),
            (2, aborted(), Some("a"), Some("answer_changed")),
            (2, aborted(), None, Some("answer_changed")),
            (2, Answer::Committed, Some("a"), Some("answer_changed")),
        ] {
            let mut run = refused.clone();
            run.attempt(tx(number), answer, value);
            run.assert(&Answers, found.as_slice());
        }
        lose_last_values(&mut refused);
        refused.assert(&Answers, &["wrong_refusal"]);
    }

    #[test]
    fn a_lookup_misses_a_final_answer_only_if_it_began_earlier_or_the_key_has_expired() {
        let look_up = || Call::LookUp { key: "k".to_owned() };
        let mut run = SyntheticRun::new();
        let concurrent = run.begin(look_up());
        run.attempt(tx(1), aborted(), Some("a"));
        run.complete_ok(concurrent, Answer::Undecided);
        run.assert(&Answers, &[]);
        let later = run.begin(look_up());
        run.complete_ok(later, Answer::Undecided);
        run.assert(&Answers, &["answer_changed"]);
        run.evidence.retention_ms = Some(20_000);
        run.assert(&Answers, &[]);
    }
}
