//! V27, V28: transactions commit while one coordinator node is unavailable, and soon after every fault has
//! ended.

use std::collections::BTreeSet;

use crate::checker::quiet::{MS, is_one_of, quantiles};
use crate::checker::transactions::Attempt;
use crate::checker::{Case, Checker, Findings, needs};
use crate::history::{Call, Kind};
use crate::nemesis::InjectedFault;

/// Recovery time starts when the cause of the fault is removed, not when the rig sees a healthy cluster.
/// A run does not start the next fault until a transaction has committed or the wait for a commit has timed
/// out.
///
/// While one node is unavailable, at most 1% of the operations may have an unknown outcome (checked if there
/// are at least 100), and at most a quarter of the clients may hang. A client hangs if its operation has been
/// unanswered for 2 s when the fault ends.
///
/// Not covered: a few hanging clients, and clients that wait for a store's lock, which a branch in doubt may
/// hold (`in-doubt` bounds that time). Even if lock conflicts abort all operations, that is not an outage,
/// because the cluster still decides.
pub(crate) struct Availability;

/// Grace period after the loss of a node: an election takes about a second, and then clients have to find the
/// new leader.
const ELECTION_MS: u64 = 3_000;
/// Progress during a fault is checked only if the fault lasts at least this long beyond `ELECTION_MS`.
const MIN_INTERVAL_MS: u64 = 1_500;
/// An operation that is unanswered for this long counts as hanging. After the election, operations rarely
/// take 1 s, even on a busy machine.
const HANG_MS: u64 = 2_000;
/// At most one client in this many may hang.
const CLIENTS_PER_HANGING_CLIENT: u64 = 4;
/// Maximum time from the end of a fault to the next commit. A branch in doubt inquires at least every few
/// seconds.
const RECOVERY_MS: u64 = 10_000;
/// Additional time if processes have to restart, which takes seconds on a busy machine.
const START_MS: u64 = 5_000;

impl Checker for Availability {
    fn name(&self) -> &'static str {
        "availability"
    }

    fn checks(&self) -> &'static str {
        "V27, V28: transactions commit 3 s after the loss of one node, and again within 10 s of every fault's end, or 15 s if \
         processes restart"
    }

    fn applies(&self, case: &Case<'_>) -> bool {
        !case.faults.is_empty()
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        let commits = commits(case);
        findings.count("commits", commits.len() as u64);
        let nodes = needs::layout(case, &mut findings).map_or(0, |layout| layout.coordinators);
        let affects_one_node = |fault: &&InjectedFault| nodes >= 3 && affects_one_node(fault);
        for fault in case.faults.iter().filter(affects_one_node) {
            check_progress(fault, case, &commits, &mut findings);
        }
        check_recovery(case, &commits, &mut findings);
        needs::nonzero_count(&mut findings, "recoveries");
        findings
    }
}

/// Times of commits, sorted.
fn commits(case: &Case<'_>) -> Vec<u64> {
    let mut commits: Vec<u64> = case
        .history
        .events
        .iter()
        .filter(|event| event.kind == Kind::Ok && matches!(event.call, Call::Transact { .. }))
        .map(|event| event.time_ns)
        .collect();
    commits.sort_unstable();
    commits
}

/// Whether a fault affects a single coordinator node, and no participant or client.
fn affects_one_node(fault: &InjectedFault) -> bool {
    is_one_of(fault, &["kill", "pause", "partition"])
        && is_one_of(fault, &["leader", "follower", "node", "coordinator"])
        && !is_one_of(
            fault,
            &["all", "participant", "participants", "clients", "raft", "way"],
        )
}

/// Whether a client was refused because of a lock in this interval. Such a refusal shows that the cluster
/// still decides, even if nothing commits because branches that the node's failure left in doubt hold all
/// locks.
fn refused_for_locks(case: &Case<'_>, (from, until): (u64, u64)) -> bool {
    case.history.operations().into_iter().any(|(invoked, completed)| {
        let answered = completed.is_some_and(|completed| {
            completed.kind == Kind::Fail && completed.time_ns >= from && completed.time_ns <= until
        });
        answered && Attempt { invoked, completed }.had_lock_conflict()
    })
}

/// Checks that transactions commit while one node is unavailable, after the time for an election.
fn check_progress(fault: &InjectedFault, case: &Case<'_>, commits: &[u64], findings: &mut Findings) {
    let (Some(begun), Some(until)) = (fault.in_force_ns, fault.healed_ns) else {
        return findings.miss(format!("the start and end of {}", fault.fault));
    };
    let from = begun.saturating_add(ELECTION_MS * MS);
    if from.saturating_add(MIN_INTERVAL_MS * MS) > until {
        return;
    }
    findings.count("intervals with one node down", 1);
    let next = commits.partition_point(|at| *at < from);
    if commits.get(next).is_none_or(|at| *at > until) && !refused_for_locks(case, (from, until)) {
        let what = format!("{}: no commit from 3 s after its start until its end", fault.what);
        findings.violate("unavailable", what, None);
        return;
    }
    let within = |at: u64| at >= from && at <= until;
    let (mut asked, mut unknown) = (0, 0);
    let (mut served, mut hanging) = (BTreeSet::new(), BTreeSet::new());
    for (invoked, completed) in case.history.operations() {
        let attempt = Attempt { invoked, completed };
        if !matches!(attempt.call(), Call::Transact { .. }) || attempt.was_cancelled() {
            continue;
        }
        let answered = completed.map_or(u64::MAX, |completed| completed.time_ns);
        if within(answered) && attempt.kind() != Kind::Info {
            served.insert(invoked.process);
        }
        if within(answered) && within(invoked.time_ns) {
            asked += 1;
            unknown += u64::from(attempt.kind() == Kind::Info && !attempt.refused_later());
        }
        if answered > until
            && !attempt.had_lock_conflict()
            && invoked.time_ns.saturating_add(HANG_MS * MS) <= until
        {
            hanging.insert(invoked.process);
        }
    }
    findings.count("operations with one node down", asked);
    findings.count("of them unknown", unknown);
    findings.count("clients that hang with one node down", hanging.len() as u64);
    // Counts only unknown outcomes as an outage: failed operations are refusals with a reason, mostly by
    // stores.
    if asked >= 100 && unknown * 100 > asked {
        let what = format!(
            "{}: {unknown} of {asked} operations had an unknown outcome during the fault, excluding its first 3 s",
            fault.what
        );
        findings.violate("unavailable", what, None);
    }
    let clients = served.union(&hanging).count() as u64;
    if hanging.len() as u64 * CLIENTS_PER_HANGING_CLIENT > clients {
        let what = format!(
            "{}: at its end {} of {clients} clients had been waiting for 2 s or longer",
            fault.what,
            hanging.len()
        );
        findings.violate("unavailable", what, None);
    }
}

/// Checks the time from the end of each fault to the next commit.
fn check_recovery(case: &Case<'_>, commits: &[u64], findings: &mut Findings) {
    let events = case.history.events.iter();
    let end = events.map(|event| event.time_ns).max().unwrap_or_default();
    let mut times = Vec::new();
    for fault in case.faults {
        let Some(healed) = fault.healed_ns else {
            findings.miss(format!("the end of {}", fault.fault));
            continue;
        };
        let longest = match healed < fault.ended_ns && fault.has_restarts != Some(false) {
            true => RECOVERY_MS + START_MS,
            false => RECOVERY_MS,
        };
        // The interval ends at the next fault, or with the history.
        let other = |other: &&InjectedFault| other.begun_ns >= fault.ended_ns && *other != fault;
        let next_fault = case.faults.iter().filter(other).map(|other| other.begun_ns).min();
        let until = next_fault.unwrap_or(end).min(end);
        let next = commits
            .get(commits.partition_point(|at| *at < healed))
            .filter(|at| **at <= until);
        let waited = next.unwrap_or(&until).saturating_sub(healed) / MS;
        if waited > longest {
            let what = format!("{}: no commit for {waited} ms after its end", fault.what);
            findings.violate("slow_recovery", what, None);
        }
        match next {
            Some(_) => times.push(waited),
            None => findings.count("recoveries cut short", 1),
        }
    }
    findings.count("recoveries", times.len() as u64);
    for (percentile, ms) in ["ms p50", "ms p99", "ms max"]
        .iter()
        .zip(quantiles(times).into_iter().flatten())
    {
        findings.count(percentile, ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, transfer, tx};
    use crate::history::{Answer, Process};
    use crate::store::LOCKED;

    /// One commit in each tenth of a second of this interval.
    fn add_commits(run: &mut SyntheticRun, tenths: std::ops::Range<u64>) {
        for tenth in tenths {
            run.now = tenth * 100 * MS;
            run.commit(tx(tenth), transfer(0));
        }
    }

    #[test]
    fn continuous_commits_pass() {
        let mut run = SyntheticRun::new();
        add_commits(&mut run, 0..200);
        assert!(!Availability.applies(&run.case()));
        run.fault("kill-leader", 1_000, 9_000, Some("killed"));
        let findings = run.assert(&Availability, &[]);
        assert_eq!(findings.counted["intervals with one node down"], 1);
        assert!(findings.counted["ms max"] < 100);
    }

    #[test]
    fn an_outage_while_one_node_is_down_is_found() {
        let mut run = SyntheticRun::new();
        add_commits(&mut run, 0..30);
        add_commits(&mut run, 95..200);
        run.fault("pause-leader", 1_000, 9_000, Some("paused"));
        run.assert(&Availability, &["unavailable"]);
        // Branches in doubt may hold locks; the resulting refusals are not an outage.
        run.now = 6_000 * MS;
        let locked = Answer::Aborted(format!("p1 voted No: {LOCKED}"));
        run.fail(Some(tx(5_000)), transfer(0), Some(locked));
        run.assert(&Availability, &[]);
        // No transaction can commit while all nodes are down.
        run.faults.clear();
        run.fault("kill-all", 1_000, 9_000, Some("killed"));
        run.assert(&Availability, &[]);
    }

    #[test]
    fn missing_answers_while_one_node_is_down_are_found() {
        let mut run = SyntheticRun::new();
        add_commits(&mut run, 0..200);
        run.now = 5_000 * MS;
        for number in 0..60 {
            run.info(Some(tx(1000 + number)), transfer(1));
            run.commit(tx(2000 + number), transfer(0));
        }
        run.fault("kill-leader", 1_000, 9_000, Some("killed"));
        run.assert(&Availability, &["unavailable"]);
        // Operations that were cancelled, or refused by a second node, do not count as unanswered.
        for text in [
            "the client went away without waiting for an answer",
            "the outcome is unknown; then it was refused: the key belongs to another request",
        ] {
            for event in &mut run.history.events {
                if event.kind == Kind::Info {
                    event.error = Some(text.to_owned());
                }
            }
            run.assert(&Availability, &[]);
        }
    }

    #[test]
    fn a_slow_recovery_is_found() {
        let mut run = SyntheticRun::new();
        add_commits(&mut run, 0..10);
        add_commits(&mut run, 150..160);
        run.fault("kill-all", 1_000, 2_000, Some("killed"));
        run.assert(&Availability, &["slow_recovery"]);
    }

    #[test]
    fn clients_that_hang_while_others_are_served_are_found() {
        let run_with_hanging = |hanging: usize| {
            let mut run = SyntheticRun::new();
            add_commits(&mut run, 0..30);
            run.now = 3_000 * MS;
            // Operations that wait for a process that has been down since the start of the fault.
            let open: Vec<_> = (0..hanging)
                .map(|_| run.invoke(Some(tx(5000)), transfer(0)))
                .collect();
            let client = |number: usize| Process(900_000 + number as u32);
            for tenth in 31..90 {
                run.now = tenth * 100 * MS;
                let from = run.history.events.len();
                run.commit(tx(tenth), transfer(0));
                for event in &mut run.history.events[from..] {
                    event.process = client(tenth as usize % 6);
                }
            }
            run.now = 9_500 * MS;
            for open in open {
                run.complete_ok(open, Answer::Committed);
            }
            run.fault("pause-leader", 1_000, 9_000, Some("paused"));
            run
        };
        let findings = run_with_hanging(2).assert(&Availability, &[]);
        assert_eq!(findings.counted["clients that hang with one node down"], 2);
        let mut run = run_with_hanging(3);
        run.assert(&Availability, &["unavailable"]);
        // A refusal because of a lock is an answer, too.
        let mut locked = run.clone();
        for event in &mut locked.history.events {
            if event.kind == Kind::Ok && event.time_ns >= 9_500 * MS {
                event.kind = Kind::Fail;
                event.answer = Some(Answer::Aborted(format!("p1 voted No: {LOCKED}")));
            }
        }
        assert_eq!(locked.check(&Availability).violations, []);
        // The interval after the election is too short for a conclusion.
        run.faults[0].healed_ns = Some(4_900 * MS);
        run.assert(&Availability, &[]);
        // The rig was slow to find the leader, so the fault started later.
        run.faults[0].healed_ns = Some(9_000 * MS);
        run.faults[0].in_force_ns = Some(6_000 * MS);
        run.assert(&Availability, &[]);
    }

    #[test]
    fn recovery_starts_when_the_cause_is_removed() {
        let mut run = SyntheticRun::new();
        add_commits(&mut run, 0..10);
        add_commits(&mut run, 200..210);
        // Killed at 1 s, restarted at 3 s; the rig saw a healthy cluster at 19.9 s, with a commit right
        // after.
        run.fault("kill-all", 1_000, 19_900, Some("killed"));
        run.assert(&Availability, &[]);
        run.faults[0].healed_ns = Some(3_000 * MS);
        run.assert(&Availability, &["slow_recovery"]);
        run.faults[0].healed_ns = Some(6_000 * MS);
        let findings = run.assert(&Availability, &[]);
        assert_eq!(findings.counted["ms max"], 14_002);
        // The same recovery time is a violation if no process had to restart.
        run.faults[0].has_restarts = Some(false);
        run.assert(&Availability, &["slow_recovery"]);
        run.faults[0].has_restarts = None;
        run.faults[0].ended_ns = 6_000 * MS;
        run.assert(&Availability, &["slow_recovery"]);
    }

    #[test]
    fn a_partition_without_a_commit_until_the_next_fault_is_found() {
        let mut run = SyntheticRun::new();
        add_commits(&mut run, 0..10);
        add_commits(&mut run, 300..310);
        run.fault("partition-halves", 1_000, 5_000, Some("cut"));
        run.fault("packet-delay", 22_000, 29_000, Some("late"));
        run.assert(&Availability, &["slow_recovery"]);
    }

    #[test]
    fn without_the_heal_time_the_verdict_is_unknown() {
        let mut run = SyntheticRun::new();
        add_commits(&mut run, 0..200);
        run.fault("kill-leader", 1_000, 9_000, Some("killed"));
        run.faults[0].healed_ns = None;
        assert_eq!(run.check(&Availability).verdict, Verdict::Unknown);
    }

    #[test]
    fn without_operations_after_a_fault_the_verdict_is_unknown() {
        let mut run = SyntheticRun::new();
        add_commits(&mut run, 0..10);
        run.fault("kill-all", 1_000, 2_000, Some("killed"));
        assert_eq!(run.check(&Availability).verdict, Verdict::Unknown);
    }
}
