//! V14, V5: no branch stays in doubt for long after its fault has ended, and none forever.

use crate::checker::quiet::{Disturbances, MS, is_one_of, members_named, moves_wall_clocks, quantiles};
use crate::checker::{Case, Checker, Findings, needs};
use crate::cluster::Layout;
use crate::evidence::ParticipantEvidence;
use crate::nemesis::InjectedFault;

/// Time in doubt is the interval from the prepare to the first decision received, by the participant's clock.
/// Faults excuse some of that time, which then does not count against the bound:
///
/// - While a member of the transaction is disturbed, or the nodes have no quorum, no decision can be
///   expected. The same holds during faults that may affect any process: network faults, message faults, and
///   faults whose description names no process.
/// - If a node is down while a quorum remains, only the time of one election is excused, however long the
///   node is down. A node that is slow or lacks resources may remain the leader, so the whole duration of
///   such a fault is excused.
/// - Faults of participants that are not members of the transaction excuse nothing.
///
/// The times of participants whose wall clock was changed are not checked.
pub(crate) struct InDoubtTime;

/// The longest time in doubt without a fault. An election takes about a second, and a participant retries its
/// inquiry at least every few seconds.
const BOUND_MS: u64 = 10_000;
/// Grace period after a fault, beyond `BOUND_MS`, in which processes reconnect.
const SETTLE_MS: u64 = 1_000;
/// Time excused for the election after the loss of a node, in addition to `BOUND_MS`.
const ELECTION_MS: u64 = 3_000;
/// Words in the names of process faults, whose descriptions name the affected processes.
const PROCESS_FAULTS: [&str; 15] = [
    "database",
    "kill",
    "pause",
    "power",
    "fsync",
    "disk",
    "flip",
    "truncate",
    "descriptors",
    "memory",
    "clock",
    "monotonic",
    "copy",
    "wiped",
    "restore",
];
/// Words in the names of faults that stop a process. If that process is the leader, the other nodes elect a
/// new one.
const STOPPING_FAULTS: [&str; 10] = [
    "kill",
    "pause",
    "power",
    "error",
    "flip",
    "truncate",
    "monotonic",
    "copy",
    "wiped",
    "restore",
];

impl Checker for InDoubtTime {
    fn name(&self) -> &'static str {
        "in-doubt"
    }

    fn checks(&self) -> &'static str {
        "V5, V14: in doubt for at most 10 s without a fault, and no branch in doubt at the end"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        for (name, found) in needs::participants(case, &mut findings) {
            if found.in_doubt > 0 {
                let what = format!("{name} has {} branches in doubt at the end", found.in_doubt);
                findings.violate("never_resolved", what, None);
            }
        }
        let Some(began) = case.evidence.began_unix_ms else {
            findings.miss("the start time of the history");
            return findings;
        };
        let mut times = Vec::new();
        let mut clocks_moved = false;
        for (name, found) in needs::journals(case, &mut findings) {
            if case.faults.iter().any(|fault| moves_clock_of(&name, fault)) {
                // An interval between readings of a changed clock is meaningless.
                findings.count("branches with moved clocks", found.promised.len() as u64);
                clocks_moved = true;
            } else {
                times.extend(judge(&name, found, began, case, &mut findings));
            }
        }
        for (percentile, ms) in ["ms p50", "ms p99", "ms max"]
            .iter()
            .zip(quantiles(times).into_iter().flatten())
        {
            findings.count(percentile, ms);
        }
        if !clocks_moved {
            needs::nonzero_count(&mut findings, "branches");
        }
        findings
    }
}

/// Checks the time in doubt of each branch of one participant.
fn judge(
    name: &str,
    found: &ParticipantEvidence,
    began: u64,
    case: &Case<'_>,
    findings: &mut Findings,
) -> Vec<u64> {
    let mut times = Vec::new();
    for (tx, promised) in &found.promised {
        let Some(decision_received) = found.decision_received_ms.get(tx) else {
            // The time is recorded without a sync, so a crash may lose it.
            findings.count("branches without the time of the decision", 1);
            continue;
        };
        findings.count("branches", 1);
        let ms = decision_received.saturating_sub(*promised);
        times.push(ms);
        let since = |unix_ms: u64| unix_ms.saturating_sub(began).saturating_mul(MS);
        if ms <= BOUND_MS {
            continue;
        }
        let members = found.promises.get(tx).map(|promise| promise.members.as_slice());
        let layout = case.evidence.layout;
        let spans = case
            .faults
            .iter()
            .filter_map(|fault| excused_interval(fault, name, members, layout));
        let excused = Disturbances::during(spans).within(since(*promised), since(*decision_received)) / MS;
        if ms.saturating_sub(excused) > BOUND_MS {
            let what = format!("{tx} was in doubt at {name} for {ms} ms, of which {excused} ms are excused");
            findings.violate("in_doubt_too_long", what, None);
        }
    }
    times
}

/// Whether a fault changed this participant's wall clock, or may have.
fn moves_clock_of(name: &str, fault: &InjectedFault) -> bool {
    let named = members_named(fault);
    moves_wall_clocks(fault) && (named.is_empty() || named.contains(name))
}

/// The time that a fault excuses for a transaction with these members.
fn excused_interval(
    fault: &InjectedFault,
    name: &str,
    members: Option<&[String]>,
    layout: Option<Layout>,
) -> Option<(u64, u64)> {
    let ended = fault.ended_ns.max(fault.begun_ns);
    let whole = Some((fault.begun_ns, ended.saturating_add(SETTLE_MS * MS)));
    let election = Some((
        fault.begun_ns,
        ended.min(fault.begun_ns.saturating_add(ELECTION_MS * MS)),
    ));
    let named = members_named(fault);
    let is_node = |name: &&&str| name.starts_with('c');
    let nodes = named.iter().filter(is_node).count() as u64;
    let quorum = layout.is_some_and(|layout| nodes * 2 < layout.coordinators);
    if is_one_of(fault, &["transfer"]) || fault.fault == "partition-leader" && quorum {
        return election;
    }
    if !is_one_of(fault, &PROCESS_FAULTS) || named.is_empty() || !quorum {
        return whole;
    }
    let takes_part = |one: &&str| {
        let among = |members: &[String]| members.iter().any(|member| member == one);
        !one.starts_with('c') && (*one == name || members.is_none_or(among))
    };
    if named.iter().any(takes_part) {
        return whole;
    }
    match nodes {
        0 => None,
        _ if is_one_of(fault, &STOPPING_FAULTS) => election,
        _ => whole,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, tx};

    #[test]
    fn short_times_in_doubt_pass() {
        let findings = SyntheticRun::with_transfers().assert(&InDoubtTime, &[]);
        assert_eq!(findings.counted["branches"], 14);
        assert_eq!(findings.counted["ms max"], 2);
    }

    #[test]
    fn a_long_time_in_doubt_is_found_unless_excused() {
        let mut run = SyntheticRun::with_transfers();
        *run.participant("p2")
            .decision_received_ms
            .get_mut(&tx(1))
            .unwrap() += 20_000;
        run.assert(&InDoubtTime, &["in_doubt_too_long"]);
        run.fault("partition-halves", 2_000, 12_000, Some("dropped"));
        run.assert(&InDoubtTime, &[]);
        run.fault("partition-halves", 60_000, 90_000, Some("dropped"));
        run.assert(&InDoubtTime, &[]);
    }

    /// A transaction of p1 and p2 that was in doubt at p2 for 20 s. The given fault covers 15 s of that time.
    fn run_in_doubt(fault: &str, what: &str) -> SyntheticRun {
        let mut run = SyntheticRun::with_transfers();
        *run.participant("p2")
            .decision_received_ms
            .get_mut(&tx(1))
            .unwrap() += 20_000;
        run.fault(fault, 2_000, 17_000, Some("it happened"));
        run.faults[0].what = what.to_owned();
        run
    }

    #[test]
    fn a_node_that_is_down_excuses_one_election() {
        for (fault, what) in [
            ("kill-leader", "kill -9 of c1"),
            ("pause-leader-long", "SIGSTOP of c3"),
            ("partition-leader", "c1, the leader, alone all the time"),
            ("leader-transfer", "leadership handed from c1 to c2"),
            ("fsync-error", "error=EIO:when=3 of fsync of c2 (process 7)"),
            ("kill-several", "kill -9 of c1 p3"),
            ("kill-participant", "kill -9 of p3"),
        ] {
            let mut run = run_in_doubt(fault, what);
            run.assert(&InDoubtTime, &["in_doubt_too_long"]);
            *run.participant("p2")
                .decision_received_ms
                .get_mut(&tx(1))
                .unwrap() -= 8_000;
            if fault != "kill-participant" {
                run.assert(&InDoubtTime, &[]);
            }
        }
    }

    #[test]
    fn faults_of_members_quorums_and_the_whole_network_excuse_their_time() {
        for (fault, what) in [
            ("kill-all", "kill -9 of c1 c2 c3 p1 p2"),
            ("kill-several", "kill -9 of c1 c2"),
            ("kill-participant", "kill -9 of p2"),
            ("pause-participant", "SIGSTOP of p1"),
            ("fsync-stall", "delay_enter=900000 of fsync of c1 (process 7)"),
            ("disk-full", "the disk of c2 is full"),
            ("packet-loss", "30 % of all packets lost"),
            ("hold-messages", "p3 holds the Prepares of …"),
            ("flapping", "c1, the leader, alone periodically"),
            ("membership", "c4 added, c1 removed"),
            ("kill-leader", "kill -9"),
        ] {
            run_in_doubt(fault, what).assert(&InDoubtTime, &[]);
        }
    }

    #[test]
    fn only_participants_with_a_changed_wall_clock_are_skipped() {
        let mut run = run_in_doubt("clock-jump", "p2: its clock jumps by +20.000 s");
        let findings = run.assert(&InDoubtTime, &[]);
        assert_eq!(findings.counted["branches with moved clocks"], 7);
        assert_eq!(findings.counted["branches"], 7);
        *run.participant("p1")
            .decision_received_ms
            .get_mut(&tx(2))
            .unwrap() += 40_000;
        run.assert(&InDoubtTime, &["in_doubt_too_long"]);
        // p2 is still checked if the fault changes another process's clock, or only a monotonic clock.
        let mut run = run_in_doubt("clock-jump", "p3: its clock jumps by +20.000 s");
        run.assert(&InDoubtTime, &["in_doubt_too_long"]);
        run.faults[0].fault = "monotonic-offset".to_owned();
        run.faults[0].what = "kill -9 of c2, back with a monotonic clock +99 s off".to_owned();
        run.assert(&InDoubtTime, &["in_doubt_too_long"]);
        // The fault does not name the process.
        let run = run_in_doubt("clock-jump", "a clock jumps");
        run.assert(&InDoubtTime, &[]);
    }

    #[test]
    fn an_unresolved_branch_is_found() {
        let mut run = SyntheticRun::with_transfers();
        run.participant("p2").in_doubt = 1;
        run.assert(&InDoubtTime, &["never_resolved"]);
    }

    #[test]
    fn without_times_the_verdict_is_unknown() {
        let mut run = SyntheticRun::with_transfers();
        run.evidence.began_unix_ms = None;
        assert_eq!(run.check(&InDoubtTime).verdict, Verdict::Unknown);
        let mut run = SyntheticRun::with_transfers();
        for name in ["p1", "p2"] {
            run.participant(name).decision_received_ms.clear();
        }
        assert_eq!(run.check(&InDoubtTime).verdict, Verdict::Unknown);
    }
}
