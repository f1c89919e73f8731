//! Injects the faults of a run one at a time, each at least once, and reports those that left no evidence.

use std::time::{Duration, Instant};

use rand::RngExt as _;
use rand::rngs::StdRng;

use super::{Plan, START_TIMEOUT, UNEXPLAINED};
use crate::cluster::Cluster;
use crate::history::Recorder;
use crate::nemesis::{Fault, InjectedFault};

/// Time without faults at the start and the end of a run.
const QUIET: Duration = Duration::from_secs(3);
/// Maximum attempts to inject a fault that may have no visible effect.
const ATTEMPTS: u64 = 3;

/// Maximum wait for a commit before the next fault: longer than the limit of
/// `checker/liveness/availability.rs`.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(16);

/// Planned faults without evidence. A fault that may have no visible effect needs evidence from only one of
/// its injections.
pub(super) fn missed(planned: &[Box<dyn Fault>], injected: &[InjectedFault]) -> Vec<String> {
    let seen_once = |name: &str| {
        let planned = planned.iter().find(|fault| fault.name() == name);
        planned.is_some_and(|fault| fault.may_pass_unnoticed())
            && injected
                .iter()
                .any(|fault| fault.fault == name && fault.evidence.is_some())
    };
    let unseen = injected.iter().filter(|fault| fault.evidence.is_none());
    unseen
        .filter(|fault| !seen_once(&fault.fault))
        .map(|fault| fault.fault.clone())
        .collect()
}

/// Removes the faults that this machine does not support, and returns the reasons.
pub(super) fn take_unavailable(faults: &mut Vec<Box<dyn Fault>>) -> Vec<String> {
    let mut unavailable = Vec::new();
    faults.retain(|fault| match fault.unavailable() {
        None => true,
        Some(reason) => {
            unavailable.push(format!("{}: {reason}", fault.name()));
            false
        }
    });
    unavailable
}

/// Injects the faults of a run, and records them.
struct FaultInjector {
    recorder: Recorder,
    injected: Vec<InjectedFault>,
    /// Errors of the rig and unexpected process exits.
    problems: Vec<String>,
}

/// Injects the faults in sequence until the deadline has passed and each was injected once. The first and the
/// last seconds of a run (`QUIET`) have no fault.
pub(super) async fn inject_faults(
    plan: &mut Plan,
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> (Vec<InjectedFault>, Vec<String>) {
    let mut random = plan.seed.stream("schedule");
    let begun = tokio::time::Instant::now();
    let deadline = begun + plan.duration.saturating_sub(QUIET);
    let mut injector = FaultInjector {
        recorder: recorder.clone(),
        injected: Vec::new(),
        problems: Vec::new(),
    };
    tokio::time::sleep_until(deadline.min(begun + QUIET)).await;
    for turn in 0.. {
        let now = tokio::time::Instant::now();
        if plan.faults.is_empty() || now >= deadline && turn >= plan.faults.len() {
            break;
        }
        if turn > 0 {
            let pause = Duration::from_millis(random.random_range(500..3000));
            tokio::time::sleep_until(now + pause).await;
        }
        for fault in &mut plan.faults {
            fault.collect_data(cluster).await;
        }
        injector.restart_exited(cluster, "before the next fault").await;
        let index = turn % plan.faults.len();
        let fault = &mut plan.faults[index];
        for attempt in 1..=ATTEMPTS {
            // The number of random draws may depend on the cluster's behaviour, so each attempt has its own
            // random stream.
            let stream = format!("{} in turn {turn}, attempt {attempt}", fault.name());
            let mut random = plan.seed.stream(&stream);
            let seen = injector.inject_fault(fault.as_mut(), cluster, &mut random).await;
            if seen || !fault.may_pass_unnoticed() {
                break;
            }
        }
    }
    let end = deadline.max(tokio::time::Instant::now()) + QUIET;
    tokio::time::sleep_until(end).await;
    injector.restart_exited(cluster, "at the end").await;
    (injector.injected, injector.problems)
}

impl FaultInjector {
    /// Injects one fault, and waits until transactions commit again. Returns whether there is evidence of its
    /// effect.
    async fn inject_fault(
        &mut self,
        fault: &mut dyn Fault,
        cluster: &mut Cluster,
        random: &mut StdRng,
    ) -> bool {
        let begun_ns = self.now();
        let process_ids = cluster.process_ids();
        cluster.take_healed();
        let what = match fault.begin(cluster, random).await {
            Ok(what) => what,
            Err(error) => {
                self.problems.push(format!("{}: {error}", fault.name()));
                return false;
            }
        };
        let in_force_ns = self.now();
        tokio::time::sleep(fault.draw_duration(random)).await;
        let ended = fault.end(cluster).await;
        let ended_ns = self.now();
        let healed = cluster.take_healed().map(|at| self.since(at));
        let healed_ns = healed.unwrap_or(ended_ns);
        let effect = ended.unwrap_or_else(|error| {
            self.problems.push(format!("{}: {error}", fault.name()));
            None
        });
        let seen = effect.is_some();
        self.injected.push(InjectedFault {
            fault: fault.name().to_owned(),
            begun_ns,
            in_force_ns: Some(in_force_ns),
            healed_ns: Some(healed_ns),
            has_restarts: Some(cluster.process_ids() != process_ids),
            ended_ns,
            what,
            response: effect.as_ref().and_then(|effect| effect.response),
            evidence: effect.map(|effect| effect.description),
        });
        self.wait_for_commit(healed_ns).await;
        seen
    }

    /// Waits until a client has received a commit since `healed_ns`, so that the next fault does not hide a
    /// slow recovery. Gives up `RECOVERY_TIMEOUT` after that time.
    async fn wait_for_commit(&self, healed_ns: u64) {
        let late = healed_ns.saturating_add(u64::try_from(RECOVERY_TIMEOUT.as_nanos()).unwrap_or(u64::MAX));
        while self.now() < late && self.recorder.committed_ns().is_none_or(|at| at < healed_ns) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Records unexpected exits, and restarts the processes.
    async fn restart_exited(&mut self, cluster: &mut Cluster, when: &str) {
        let again = match cluster.restart_exited() {
            Ok(ended) if ended.is_empty() => return,
            Ok(ended) => {
                for (error, is_excused) in ended {
                    match is_excused {
                        true => tracing::warn!(%error, when, "expected exit"),
                        false => self.problems.push(format!("{when}: {error}, {UNEXPLAINED}")),
                    }
                }
                cluster.wait_until_healthy(START_TIMEOUT).await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = again {
            self.problems.push(format!("{when}: {error}"));
        }
    }

    fn now(&self) -> u64 {
        self.since(Instant::now())
    }

    fn since(&self, at: Instant) -> u64 {
        let since = at.saturating_duration_since(self.recorder.started());
        u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn injected(fault: &str, evidence: Option<&str>) -> InjectedFault {
        InjectedFault {
            fault: fault.to_owned(),
            begun_ns: 1,
            in_force_ns: Some(2),
            healed_ns: Some(3),
            has_restarts: None,
            ended_ns: 3,
            what: "something".to_owned(),
            evidence: evidence.map(str::to_owned),
            response: None,
        }
    }

    #[test]
    fn a_fault_needs_evidence_each_time_or_once_if_it_may_pass_unnoticed() {
        let planned = crate::nemesis::all();
        let (cut, kill) = ("partition-clients", "kill-leader");
        let missed = |injected: &[InjectedFault]| missed(&planned, injected);
        assert_eq!(missed(&[injected(cut, None), injected(cut, None)]), [cut, cut]);
        assert!(missed(&[injected(cut, None), injected(cut, Some("7 packets"))]).is_empty());
        assert_eq!(
            missed(&[injected(kill, None), injected(kill, Some("dead"))]),
            [kill]
        );
        assert_eq!(
            missed(&[injected(cut, None), injected(kill, Some("dead"))]),
            [cut]
        );
    }
}
