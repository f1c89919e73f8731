//! V7: despite all crashes and disk faults, a participant's final journal has a prepare record for every Yes
//! that it sent, and a terminal record for every Commit that it acknowledged.

use crate::checker::{Case, Checker, Findings, needs};

pub(crate) struct Promises;

impl Checker for Promises {
    fn name(&self) -> &'static str {
        "promises"
    }

    fn checks(&self) -> &'static str {
        "V7: the journal of a participant has a prepare record for every Yes and a terminal record for every acknowledged Commit"
    }

    /// Does not apply to agents, whose replies would be compared with themselves.
    fn applies(&self, case: &Case<'_>) -> bool {
        !case.evidence.participants.values().any(|found| found.has_agents)
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        for (name, found) in needs::journals(case, &mut findings) {
            let (Some(yes), Some(committed)) = (&found.voted_yes, &found.acknowledged_commits) else {
                findings.miss(format!("the replies of {name}"));
                continue;
            };
            findings.count("yes", yes.len() as u64);
            for tx in yes.iter().filter(|tx| !found.promised.contains_key(tx)) {
                let what = format!("{name} voted Yes for {tx}; its journal has no prepare");
                findings.violate("promise_lost", what, None);
            }
            findings.count("commits acknowledged", committed.len() as u64);
            // Skips transactions without a prepare: a participant also acknowledges expired transactions
            // below the watermark.
            let prepared = committed.iter().filter(|tx| found.promised.contains_key(tx));
            for tx in prepared.filter(|tx| !found.terminal.contains_key(tx)) {
                let what =
                    format!("{name} acknowledged the commit of {tx}, but has no terminal record for it");
                findings.violate("acknowledged_commit_lost", what, None);
            }
        }
        needs::nonzero_count(&mut findings, "yes");
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, tx};

    #[test]
    fn replies_with_their_records_pass() {
        let findings = SyntheticRun::with_transfers().assert(&Promises, &[]);
        assert!(findings.counted["yes"] > 5);
        assert!(findings.counted["commits acknowledged"] > 5);
    }

    #[test]
    fn a_yes_without_a_prepare_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let found = run.participant("p2");
        found.voted_yes.get_or_insert_default().insert(tx(99));
        run.assert(&Promises, &["promise_lost"]);
    }

    #[test]
    fn an_acknowledged_commit_without_an_end_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").terminal.remove(&tx(1));
        run.assert(&Promises, &["acknowledged_commit_lost"]);
    }

    #[test]
    fn agents_are_not_judged() {
        let mut run = SyntheticRun::with_transfers();
        assert!(Promises.applies(&run.case()));
        run.participant("p1").has_agents = true;
        assert!(!Promises.applies(&run.case()));
    }

    #[test]
    fn without_recorded_replies_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p1").voted_yes = None;
        assert_eq!(Promises.check(&run.case()).verdict, Verdict::Unknown);
    }
}
