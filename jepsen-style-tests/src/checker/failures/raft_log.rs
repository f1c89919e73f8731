//! V22: the Raft logs of all nodes agree. The check covers only the records that remain in their files.

use crate::checker::{Case, Checker, Findings, needs};

/// Checks that every node stored a term's vote before that term's entries, and voted at most once in each
/// term. Entries of the same index and term are equal in all logs. Committed entries are the same everywhere,
/// and were not truncated as far as the logs show.
pub(crate) struct RaftLog;

impl Checker for RaftLog {
    fn name(&self) -> &'static str {
        "raft-log"
    }

    fn checks(&self) -> &'static str {
        "V22: each node persists one vote a term, before that term's entries; logs agree"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let logs = &case.evidence.raft_logs;
        if let Some(layout) = needs::layout(case, &mut findings) {
            for node in layout.nodes().filter(|node| !logs.nodes.contains_key(node)) {
                findings.miss(format!("the log of c{node}"));
            }
        }
        for (node, log) in &logs.nodes {
            findings.count("entries", log.entries);
            findings.count("votes", log.votes);
            for what in &log.uncovered {
                findings.violate("vote_not_written", format!("c{node}: {what}"), None);
            }
            for what in &log.repeated {
                findings.violate("voted_twice", format!("c{node}: {what}"), None);
            }
            for what in &log.committed_cut {
                findings.violate("committed_cut", format!("c{node}: {what}"), None);
            }
        }
        findings.count("entries compared", logs.compared);
        for what in &logs.disagree {
            findings.violate("logs_disagree", what, None);
        }
        needs::nonzero_count(&mut findings, "entries");
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::SyntheticRun;

    #[test]
    fn matching_logs_pass() {
        let findings = SyntheticRun::with_transfers().assert(&RaftLog, &[]);
        assert_eq!(findings.counted["entries compared"], 10);
    }

    #[test]
    fn every_contradiction_in_the_logs_is_found() {
        let mut run = SyntheticRun::with_transfers();
        let log = run.evidence.raft_logs.nodes.get_mut(&1).unwrap();
        log.uncovered.push("entry 2 is of term 2".to_owned());
        run.assert(&RaftLog, &["vote_not_written"]);
        let mut run = SyntheticRun::with_transfers();
        let log = run.evidence.raft_logs.nodes.get_mut(&2).unwrap();
        log.repeated.push("votes for {1, 3} in term 2".to_owned());
        run.assert(&RaftLog, &["voted_twice"]);
        let mut run = SyntheticRun::with_transfers();
        let log = run.evidence.raft_logs.nodes.get_mut(&2).unwrap();
        log.committed_cut.push("cut after entry 1".to_owned());
        run.assert(&RaftLog, &["committed_cut"]);
        let mut run = SyntheticRun::with_transfers();
        run.evidence.raft_logs.disagree.push("entry 1".to_owned());
        run.assert(&RaftLog, &["logs_disagree"]);
    }

    #[test]
    fn without_logs_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence.raft_logs.nodes.remove(&3);
        let findings = RaftLog.check(&run.case());
        assert_eq!(findings.verdict, Verdict::Unknown);
    }
}
