//! V3: every member of a committed transaction had prepared it, for the same request and members, before the
//! commit was reported.

use crate::checker::quiet::{MS, moves_clocks};
use crate::checker::transactions::{DecisionKind, LikelyOutcome, Transaction, Transactions};
use crate::checker::{Case, Checker, Findings, needs};
use crate::evidence::{Evidence, ParticipantEvidence};
use crate::history::Tx;

pub(crate) struct Validity;

/// Tolerance between two readings of the same clock, in milliseconds.
const SAME_CLOCK_MS: u64 = 20;

impl Checker for Validity {
    fn name(&self) -> &'static str {
        "validity"
    }

    fn checks(&self) -> &'static str {
        "V3: before a commit is reported, every member's journal has a promise for the same request and members"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let journals = needs::journals(case, &mut findings);
        for (name, found) in &journals {
            for tx in &found.committed_unpromised {
                let what = format!("{tx}: the journal of {name} commits it without a prepare");
                findings.violate("committed_unpromised", what, None);
            }
        }
        let clocks_moved = case.faults.iter().any(moves_clocks);
        if case.evidence.began_unix_ms.is_none() {
            findings.miss("the start time of the history");
        }
        for (tx, transaction) in &Transactions::of(case).known {
            if transaction.outcome() != LikelyOutcome::Committed {
                continue;
            }
            findings.count("committed", 1);
            let promises = check_prepares_match(*tx, transaction, &journals, &mut findings);
            if !clocks_moved {
                for (name, found) in promises {
                    check_prepare_precedes_commit(
                        *tx,
                        transaction,
                        name,
                        found,
                        case.evidence,
                        &mut findings,
                    );
                }
            }
        }
        needs::nonzero_count(&mut findings, "committed");
        findings
    }
}

/// Checks that all prepares of a committed transaction match. Returns the participants that have one.
fn check_prepares_match<'a>(
    tx: Tx,
    transaction: &Transaction<'_>,
    journals: &'a [(String, &'a ParticipantEvidence)],
    findings: &mut Findings,
) -> Vec<(&'a str, &'a ParticipantEvidence)> {
    let line = transaction.attempts.first().map(|attempt| attempt.line());
    let promised: Vec<_> = journals
        .iter()
        .filter(|(_, found)| found.promised.contains_key(&tx))
        .map(|(name, found)| (name.as_str(), *found))
        .collect();
    findings.count("promises", promised.len() as u64);
    let mut distinct: Vec<_> = promised
        .iter()
        .filter_map(|(_, found)| found.promises.get(&tx))
        .collect();
    distinct.dedup();
    if distinct.len() > 1 {
        let what = format!("{tx} committed with prepares of different requests or members: {distinct:?}");
        findings.violate("promises_differ", what, line);
    }
    let asked = transaction.members().unwrap_or_default();
    for promise in distinct {
        let named: std::collections::BTreeSet<&str> = promise.members.iter().map(String::as_str).collect();
        if !asked.is_empty() && named != asked {
            let what = format!("{tx} was requested for {asked:?} and prepared for {named:?}");
            findings.violate("members_differ", what, line);
        }
    }
    for (name, _) in journals {
        if asked.contains(name.as_str()) && !promised.iter().any(|(promised, _)| promised == name) {
            let what = format!("{tx} committed, but the journal of {name} has no prepare");
            findings.violate("promise_missing", what, line);
        }
    }
    promised
}

/// Checks that a prepare precedes the first report of the commit.
fn check_prepare_precedes_commit(
    tx: Tx,
    transaction: &Transaction<'_>,
    name: &str,
    found: &ParticipantEvidence,
    evidence: &Evidence,
    findings: &mut Findings,
) {
    let (Some(began), Some(reported)) = (evidence.began_unix_ms, transaction.reported(DecisionKind::Commit))
    else {
        return;
    };
    let reported_at = began.saturating_add(reported.time_ns / MS);
    if let Some(promised) = found.promised.get(&tx)
        && *promised > reported_at.saturating_add(SAME_CLOCK_MS)
    {
        let late = promised - reported_at;
        let what = format!(
            "{tx}: {name} prepared it {late} ms after line {} reported the commit",
            reported.index
        );
        findings.violate("promised_late", what, Some(reported.index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, tx};

    #[test]
    fn prepares_of_all_members_before_the_commit_are_valid() {
        let findings = SyntheticRun::with_transfers().assert(&Validity, &[]);
        assert_eq!(findings.counted["promises"], 12);
    }

    #[test]
    fn a_missing_prepare_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").promised.remove(&tx(1));
        run.assert(&Validity, &["promise_missing"]);
    }

    #[test]
    fn a_commit_in_a_journal_without_a_prepare_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").committed_unpromised.insert(tx(1));
        run.assert(&Validity, &["committed_unpromised"]);
    }

    #[test]
    fn prepares_of_another_request_or_other_members_are_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").promises.get_mut(&tx(1)).unwrap().request = "another".to_owned();
        run.assert(&Validity, &["promises_differ"]);
        let mut run = SyntheticRun::with_transfers();
        for name in ["p1", "p2"] {
            run.participant(name)
                .promises
                .get_mut(&tx(1))
                .unwrap()
                .members
                .pop();
        }
        run.assert(&Validity, &["members_differ"]);
    }

    #[test]
    fn a_prepare_after_the_reported_commit_is_found_unless_clocks_were_changed() {
        let mut run = SyntheticRun::with_transfers();
        *run.participant("p2").promised.get_mut(&tx(1)).unwrap() += 1000;
        run.assert(&Validity, &["promised_late"]);
        run.fault("clock-jump", 0, 1, Some("it jumped"));
        run.assert(&Validity, &[]);
    }

    #[test]
    fn with_an_incomplete_journal_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").journal_whole = false;
        assert_eq!(run.check(&Validity).verdict, Verdict::Unknown);
    }
}
