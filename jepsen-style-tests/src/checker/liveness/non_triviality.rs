//! V4: transactions commit unless a fault or a store's own rules prevent it. Without this check, a system
//! that aborts everything would pass as safe.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::quiet::{Disturbances, MS};
use crate::checker::transactions::{Attempt, Transaction, Transactions, same_request};
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::{Call, Kind, Step};
use crate::store::{INSUFFICIENT_BALANCE, ON_PURPOSE, is_lock_conflict};

/// Covers operations that started and completed without a fault. Excluded are refusals by a store's own
/// rules, requested aborts, retries, and operations cancelled by their client, whose error contains `went
/// away`. Retries under an idempotency key do count, because they all receive the same outcome. A key is
/// excluded only if it was used for two different requests, during a fault, or by a cancelled operation.
pub(crate) struct NonTriviality;

/// Grace period after a fault.
const SETTLE_MS: u64 = 2_000;
/// At most one operation in this many may fail.
const OPERATIONS_PER_ALLOWED_FAILURE: u64 = 1000;
/// Given at least this many undisturbed operations, one has to commit, even if the stores had valid reasons
/// for every refusal.
const MIN_SAMPLE: u64 = 20;

enum AttemptResult {
    Committed,
    /// Refused by a store's own rules.
    Refused,
    Excluded,
    Failed,
}

impl Checker for NonTriviality {
    fn name(&self) -> &'static str {
        "non-triviality"
    }

    fn checks(&self) -> &'static str {
        "V4: without a fault 99.9 % of the transactions commit, apart from refusals by a store's own rules"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let disturbed = Disturbances::by(case.faults, SETTLE_MS * MS);
        let (mut committed, mut refused) = (0, 0);
        let mut failed: Vec<Attempt<'_>> = Vec::new();
        let transactions = Transactions::of(case);
        let is_quiet = |attempt: &Attempt<'_>| {
            let until = attempt.completed.map_or(u64::MAX, |event| event.time_ns);
            disturbed.is_quiet(attempt.invoked.time_ns, until)
        };
        let excluded = excluded_keys(&transactions, is_quiet);
        let placeholder = Transaction::default();
        let named = transactions
            .known
            .values()
            .flat_map(|known| known.attempts.iter().map(move |a| (known, a)));
        for (transaction, attempt) in named.chain(transactions.unnamed.iter().map(|a| (&placeholder, a))) {
            if !is_quiet(attempt) {
                continue;
            }
            match classify(transaction, attempt, &excluded) {
                AttemptResult::Committed => committed += 1,
                AttemptResult::Refused => refused += 1,
                AttemptResult::Excluded => {}
                AttemptResult::Failed => failed.push(*attempt),
            }
        }
        findings.count("committed", committed);
        findings.count("refused by stores", refused);
        findings.count("failed", failed.len() as u64);
        let total = committed + failed.len() as u64;
        findings.count("quiet operations", total + refused);
        if failed.len() as u64 * OPERATIONS_PER_ALLOWED_FAILURE > total {
            for attempt in &failed {
                let what = format!("failed without a fault: {}", reason(attempt));
                findings.violate("failed_for_nothing", what, Some(attempt.line()));
            }
        }
        if committed == 0 && total + refused >= MIN_SAMPLE {
            let what = format!("without a fault none of {} operations committed", total + refused);
            findings.violate("nothing_commits", what, None);
        }
        needs::nonzero_count(&mut findings, "quiet operations");
        findings
    }
}

/// Excluded keys: used for two requests, during a fault, or by a cancelled operation.
fn excluded_keys<'a>(
    transactions: &Transactions<'a>,
    is_quiet: impl Fn(&Attempt<'_>) -> bool,
) -> BTreeSet<&'a str> {
    let mut excluded = BTreeSet::new();
    let mut requests: BTreeMap<&str, &[Step]> = BTreeMap::new();
    let named = transactions.known.values().flat_map(|known| &known.attempts);
    for attempt in named.chain(&transactions.unnamed) {
        let Some(key) = attempt.call().key() else { continue };
        let steps = attempt.call().steps();
        let first = requests.entry(key).or_insert(steps);
        if !same_request(first, steps) || attempt.was_cancelled() || !is_quiet(attempt) {
            excluded.insert(key);
        }
    }
    excluded
}

fn classify(
    transaction: &Transaction<'_>,
    attempt: &Attempt<'_>,
    excluded_keys: &BTreeSet<&str>,
) -> AttemptResult {
    if attempt.kind() == Kind::Ok {
        return AttemptResult::Committed;
    }
    let reason = reason(attempt);
    let to_be_aborted = transaction
        .questions
        .iter()
        .any(|question| matches!(question.call(), Call::Abort { .. }));
    let is_excluded = match attempt.call().key() {
        Some(key) => excluded_keys.contains(key),
        None => transaction.attempts.len() > 1,
    };
    if is_lock_conflict(&reason)
        || [INSUFFICIENT_BALANCE, ON_PURPOSE]
            .iter()
            .any(|rule| reason.contains(rule))
    {
        AttemptResult::Refused
    } else if to_be_aborted || is_excluded || attempt.was_cancelled() {
        AttemptResult::Excluded
    } else {
        AttemptResult::Failed
    }
}

/// The answer to the client, and the error.
fn reason(attempt: &Attempt<'_>) -> String {
    match attempt.completed {
        Some(event) => {
            let error = event.error.as_deref().unwrap_or_default();
            let answer = event
                .answer
                .as_ref()
                .map(|answer| format!("{answer:?}"))
                .unwrap_or_default();
            format!("{error} {answer}").trim().to_owned()
        }
        None => "it never completed".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{OpenCall, SyntheticRun, transfer, tx};
    use crate::history::{Answer, Style};
    use crate::store::LOCKED;

    fn no(reason: &str) -> Option<Answer> {
        Some(Answer::Aborted(format!("p1 voted No: a {reason} 5")))
    }

    #[test]
    fn commits_and_refusals_of_stores_pass() {
        let mut run = SyntheticRun::new();
        run.commit(tx(1), transfer(1));
        run.fail(Some(tx(2)), transfer(1), no(LOCKED));
        run.fail(Some(tx(3)), transfer(1), no(INSUFFICIENT_BALANCE));
        run.info(Some(tx(4)), transfer(1));
        run.history.events.last_mut().unwrap().error = Some("the client went away".to_owned());
        run.info(Some(tx(5)), transfer(1));
        run.request_abort(tx(5), Answer::Aborted("requested".to_owned()));
        let findings = run.assert(&NonTriviality, &[]);
        assert_eq!(findings.counted["quiet operations"], 3);
    }

    #[test]
    fn an_abort_without_a_fault_is_found_and_one_during_a_fault_is_allowed() {
        let mut run = SyntheticRun::with_transfers();
        run.wait(10_000);
        let presumed = Some(Answer::Aborted("presumed".to_owned()));
        run.fail(Some(tx(50)), transfer(1), presumed);
        run.assert(&NonTriviality, &["failed_for_nothing"]);
        run.fault("kill-leader", 9_000, 9_500, Some("killed"));
        run.assert(&NonTriviality, &[]);
    }

    fn call_with_key(
        run: &mut SyntheticRun,
        cents: i64,
        completes: impl FnOnce(&mut SyntheticRun, OpenCall),
    ) {
        let open = run.begin(Call::Transact {
            transaction: None,
            style: Style::OneShot,
            key: Some("k".to_owned()),
            steps: transfer(cents),
        });
        completes(run, open);
    }

    #[test]
    fn a_failed_key_is_found_unless_it_is_excluded() {
        let fails = |run: &mut SyntheticRun, open| {
            run.complete_fail(open, Some(Answer::Aborted("presumed".to_owned())));
        };
        let cancels = |run: &mut SyntheticRun, open| {
            run.complete_info(open);
            run.history.events.last_mut().unwrap().error = Some("the client went away".to_owned());
        };
        let mut run = SyntheticRun::with_transfers();
        run.wait(10_000);
        call_with_key(&mut run, 1, fails);
        call_with_key(&mut run, 1, fails);
        let findings = run.assert(&NonTriviality, &["failed_for_nothing"]);
        assert_eq!(findings.counted["failed"], 2);
        // Excluded: cancelled by its client, used for another request, or used earlier during a fault.
        let mut excluded = run.clone();
        call_with_key(&mut excluded, 1, cancels);
        excluded.assert(&NonTriviality, &[]);
        let mut other = run.clone();
        call_with_key(&mut other, 2, |run, open| run.complete_fail(open, None));
        other.assert(&NonTriviality, &[]);
        let mut during = SyntheticRun::with_transfers();
        during.wait(10_000);
        call_with_key(&mut during, 1, fails);
        during.fault("kill-leader", 9_000, 10_500, Some("killed"));
        during.wait(10_000);
        call_with_key(&mut during, 1, fails);
        during.assert(&NonTriviality, &[]);
    }

    #[test]
    fn one_failure_in_a_thousand_operations_is_tolerated() {
        let mut run = SyntheticRun::new();
        for number in 0..1000 {
            run.commit(tx(number), transfer(0));
        }
        run.info(Some(tx(5000)), transfer(1));
        run.assert(&NonTriviality, &[]);
        run.info(Some(tx(5001)), transfer(1));
        run.assert(&NonTriviality, &["failed_for_nothing"]);
    }

    #[test]
    fn a_system_that_refuses_everything_is_found() {
        let mut run = SyntheticRun::new();
        for number in 0..MIN_SAMPLE {
            run.fail(Some(tx(number)), transfer(1), no(LOCKED));
        }
        run.assert(&NonTriviality, &["nothing_commits"]);
    }

    #[test]
    fn without_an_undisturbed_interval_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.fault("kill-leader", 0, 100_000, Some("killed"));
        assert_eq!(run.check(&NonTriviality).verdict, Verdict::Unknown);
    }
}
