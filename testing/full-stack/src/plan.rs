//! The plan of a seed: sizes, times and faults.

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::ParticipantId;

use crate::draw::SeededRng;
use crate::environment::clock::MAX_DRIFT_PPM;
use crate::environment::failure::Part;

/// The cluster's name.
pub(crate) const CLUSTER: &str = "simulated";

const DAY: Duration = Duration::from_secs(86_400);

/// The name of the participant on this host.
pub(crate) fn named(host: &str) -> ParticipantId {
    match ParticipantId::new(host) {
        Ok(name) => name,
        Err(error) => unreachable!("host name is not a valid participant name: {error}"),
    }
}

/// The parameters of a run, all drawn from its seed.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    pub(crate) coordinators: u64,
    pub(crate) participants: u64,
    /// The participants without a data folder, each with the number of processes that share its journal.
    pub(crate) shared: BTreeMap<String, usize>,
    pub(crate) initiators: u64,
    /// Number of accounts at each participant, and their opening balance.
    pub(crate) accounts: u64,
    pub(crate) balance: i64,
    /// Maximum pause of an initiator between transactions.
    pub(crate) think: Duration,
    /// The step of the simulation. Messages arrive and faults strike only between steps, so a short one reaches
    /// more states. But each step polls every host and link, which takes nearly half of a run's time at a
    /// millisecond.
    pub(crate) tick: Duration,
    /// Range of the network latency.
    pub(crate) latency: (Duration, Duration),
    /// Delay before each group commit, at coordinators and at participants.
    pub(crate) disk_pause: (Duration, Duration),
    /// Maximum duration of each simulated pause of a service.
    pub(crate) service_pause: Duration,
    pub(crate) heartbeat_ms: u64,
    pub(crate) snapshot_every_entries: u64,
    pub(crate) keep_entries: u64,
    /// The limit of the transactions in flight at each process, if it is low enough to be reached (R14).
    pub(crate) in_flight: Option<usize>,
    /// The drift of the machines' clocks, in parts per million.
    pub(crate) drift_ppm: BTreeMap<String, i64>,
    /// Whether wall clocks that have jumped stay wrong after the faults.
    pub(crate) clocks_stay_wrong: bool,
    /// The retention window.
    pub(crate) window: Duration,
    /// The voting timeout.
    pub(crate) voting: Duration,
    /// Duration of the phase in which faults are injected.
    pub(crate) fault_phase: Duration,
    pub(crate) faults: Vec<ScheduledFault>,
    /// The coordinator whose membership marker fails to sync. The marker is written only once, when the
    /// cluster forms.
    pub(crate) marker_sync_fails_on: Option<String>,
    /// Whether all machines lose power after the faults.
    pub(crate) power_loss_at_end: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct ScheduledFault {
    pub(crate) at: Duration,
    pub(crate) lasting: Duration,
    pub(crate) fault: Fault,
}

/// A fault. Hosts have the names of the simulated network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Kills the process; written data remains.
    Kill(String),
    /// Cuts the machine's power; unsynced data may be lost.
    PowerLoss(String),
    /// Cuts the power of all machines simultaneously.
    PowerLossEverywhere,
    /// Cuts the machine's power after this many operations of its disk.
    PowerCut { host: String, operations: u64 },
    /// Fails sync number `syncs` of a part of the storage; the first sync after the injection is number 1.
    FailedSync {
        host: String,
        part: Part,
        syncs: u64,
        data_is_gone: bool,
    },
    /// Cuts the power of the database that the process on this host uses.
    DatabaseRestart(String),
    /// Isolates a host.
    Isolated(String),
    /// Cuts the link between two hosts.
    Cut(String, String),
    /// Cuts one direction of a link.
    OneWay(String, String),
    /// Delays messages between two hosts until the end of the fault.
    Held(String, String),
    /// Increases the maximum latency.
    SlowNetwork { most_ms: u64 },
    /// Makes the wall clock of a host wrong by this much.
    ClockJump { host: String, by_ms: i64 },
    /// Leaves too little space on the disk of a coordinator.
    LowDisk(String),
    /// An operator asks the leader to hand over to this node.
    LeaderTransfer(u64),
}

impl Fault {
    /// The kinds of faults that a set of runs has to cover.
    pub(crate) const KINDS: [&str; 13] = [
        "clock_jump",
        "cut",
        "failed_sync",
        "held",
        "isolated",
        "kill",
        "leader_transfer",
        "low_disk",
        "one_way",
        "power_cut",
        "power_loss",
        "power_loss_everywhere",
        "slow_network",
    ];

    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::PowerLoss(_) => "power_loss",
            Self::PowerLossEverywhere => "power_loss_everywhere",
            Self::PowerCut { .. } => "power_cut",
            Self::FailedSync { .. } => "failed_sync",
            Self::DatabaseRestart(_) => "database_restart",
            Self::Isolated(_) => "isolated",
            Self::Cut(..) => "cut",
            Self::OneWay(..) => "one_way",
            Self::Held(..) => "held",
            Self::SlowNetwork { .. } => "slow_network",
            Self::ClockJump { .. } => "clock_jump",
            Self::LowDisk(_) => "low_disk",
            Self::LeaderTransfer(_) => "leader_transfer",
        }
    }
}

/// A placeholder for the leader at the time of the fault.
const LEADER: &str = "leader";

impl Fault {
    /// Replaces the placeholder by the leader's name.
    pub(crate) fn with_leader(mut self, leader: &str) -> Self {
        match &mut self {
            Self::Kill(host)
            | Self::PowerLoss(host)
            | Self::PowerCut { host, .. }
            | Self::FailedSync { host, .. }
            | Self::Isolated(host)
            | Self::ClockJump { host, .. } => {
                if host == LEADER {
                    leader.clone_into(host);
                }
            }
            Self::PowerLossEverywhere
            | Self::DatabaseRestart(_)
            | Self::Cut(..)
            | Self::OneWay(..)
            | Self::Held(..)
            | Self::LowDisk(_)
            | Self::LeaderTransfer(_)
            | Self::SlowNetwork { .. } => {}
        }
        self
    }
}

impl Plan {
    pub(crate) fn of(seed: u64) -> Self {
        let mut rng = SeededRng::new(seed, "plan");
        let milliseconds = Duration::from_millis;
        let heartbeat_ms = *rng.pick(&[60, 100, 100]);
        // Bounds the latency, because a heartbeat's round trip, including a sync, has to fit into three
        // quarters of the heartbeat interval.
        let slowest = rng.between(2, heartbeat_ms / 5);
        let mut plan = Self {
            seed,
            coordinators: *rng.pick(&[3, 3, 3, 5]),
            participants: rng.between(2, 4),
            shared: BTreeMap::new(),
            initiators: rng.between(1, 4),
            accounts: rng.between(1, 4),
            balance: rng.between(20, 200) as i64,
            think: milliseconds(*rng.pick(&[10, 40, 150])),
            tick: milliseconds(*rng.pick(&[1, 2, 3, 3])),
            latency: (milliseconds(1), milliseconds(slowest)),
            disk_pause: (milliseconds(rng.between(0, 12)), milliseconds(rng.between(0, 12))),
            service_pause: milliseconds(rng.between(0, 5)),
            heartbeat_ms,
            snapshot_every_entries: *rng.pick(&[20, 60, 1000]),
            keep_entries: *rng.pick(&[5, 30, 500]),
            in_flight: rng.with_probability(20).then(|| rng.between(1, 2) as usize),
            drift_ppm: BTreeMap::new(),
            clocks_stay_wrong: rng.with_probability(50),
            window: match rng.with_probability(50) {
                true => Duration::from_secs(rng.between(2, 4)),
                false => DAY,
            },
            voting: milliseconds(rng.between(200, 3_000)),
            fault_phase: milliseconds(rng.between(4_000, 10_000)),
            faults: Vec::new(),
            marker_sync_fails_on: None,
            power_loss_at_end: rng.with_probability(50),
        };
        if plan.window_passes() {
            // Long enough for transactions to expire during the faults.
            plan.fault_phase += plan.window;
        }
        let mut rng = SeededRng::new(seed, "processes");
        for name in plan.participant_hosts() {
            if rng.with_probability(30) {
                plan.shared.insert(name, rng.between(2, 3) as usize);
            }
        }
        let mut rng = SeededRng::new(seed, "drift");
        if rng.with_probability(50) {
            for name in [plan.coordinator_hosts(), plan.process_hosts()].concat() {
                let most = u64::from(MAX_DRIFT_PPM);
                plan.drift_ppm
                    .insert(name, rng.between(0, 2 * most) as i64 - most as i64);
            }
        }
        plan.faults = plan.draw_faults();
        let mut rng = SeededRng::new(seed, "unmarked");
        if rng.with_probability(12) {
            plan.marker_sync_fails_on = Some(rng.pick(&plan.coordinator_hosts()).clone());
        }
        plan
    }

    pub(crate) fn coordinator_hosts(&self) -> Vec<String> {
        (1..=self.coordinators)
            .map(|number| format!("c{number}"))
            .collect()
    }

    /// The names of the participants, each of which is also the host of its first process.
    pub(crate) fn participant_hosts(&self) -> Vec<String> {
        (1..=self.participants)
            .map(|number| format!("p{number}"))
            .collect()
    }

    /// The hosts of a participant's processes, such as `p1`, `p1b` and `p1c`.
    pub(crate) fn hosts_of(&self, participant: &str) -> Vec<String> {
        let processes = self.shared.get(participant).copied().unwrap_or(1);
        let suffixes = ["", "b", "c"].into_iter().take(processes);
        suffixes.map(|suffix| format!("{participant}{suffix}")).collect()
    }

    /// The hosts of all participants' processes.
    pub(crate) fn process_hosts(&self) -> Vec<String> {
        let participants = self.participant_hosts();
        participants.iter().flat_map(|name| self.hosts_of(name)).collect()
    }

    pub(crate) fn initiator_hosts(&self) -> Vec<String> {
        (1..=self.initiators).map(|number| format!("i{number}")).collect()
    }

    /// Whether the retention window is short enough to pass several times during the run.
    pub(crate) fn window_passes(&self) -> bool {
        self.window < DAY
    }

    fn draw_faults(&self) -> Vec<ScheduledFault> {
        let mut rng = SeededRng::new(self.seed, "faults");
        // Each run omits some kinds of faults, so that each kind is also tested in the absence of other
        // kinds.
        let kinds: Vec<&str> = Fault::KINDS
            .into_iter()
            .filter(|_| rng.with_probability(60))
            .collect();
        let mut faults = Vec::new();
        if kinds.is_empty() {
            return faults;
        }
        // The cluster forms and the participants register in about the first second.
        let first = 1_500;
        let most = rng.between(2, 12);
        for _ in 0..most {
            let at = rng.between(first, self.fault_phase.as_millis() as u64 - 500);
            let kind = *rng.pick(&kinds);
            let lasting_ms = match rng.between(0, 9) {
                // Half of the faults are shorter than an election.
                0..5 => rng.between(5, 300),
                // A member may be away for longer than the cluster retains its transactions.
                5..7 if self.window_passes() => rng.between(1, 2) * self.window.as_millis() as u64 + 1_000,
                _ => rng.between(300, 2_500),
            };
            faults.push(ScheduledFault {
                at: Duration::from_millis(at),
                lasting: Duration::from_millis(lasting_ms),
                fault: self.draw_fault(kind, &mut rng),
            });
        }
        faults.sort_by_key(|planned| planned.at);
        faults
    }

    fn draw_fault(&self, kind: &str, rng: &mut SeededRng) -> Fault {
        let (coordinators, participants) = (self.coordinator_hosts(), self.process_hosts());
        let machines = [coordinators.as_slice(), participants.as_slice()].concat();
        let leader = LEADER.to_owned();
        let host = if rng.with_probability(35) {
            leader
        } else {
            rng.pick(&machines).clone()
        };
        // A faulty link has a coordinator at one end, and any other host at the other end.
        let mut others = [machines.as_slice(), self.initiator_hosts().as_slice()].concat();
        let one = rng.pick(&coordinators).clone();
        others.retain(|other| *other != one);
        let other = rng.pick(&others).clone();
        let (from, to) = if rng.with_probability(50) {
            (one, other)
        } else {
            (other, one)
        };
        let has_no_disk = self.shared.keys().any(|name| self.hosts_of(name).contains(&host));
        match kind {
            "power_cut" | "failed_sync" if has_no_disk => Fault::DatabaseRestart(host),
            "kill" => Fault::Kill(host),
            "power_loss" => Fault::PowerLoss(host),
            "power_loss_everywhere" => Fault::PowerLossEverywhere,
            "power_cut" => Fault::PowerCut {
                host,
                operations: rng.between(1, 40),
            },
            "failed_sync" => {
                let of_a_participant = host.starts_with('p');
                let part = match rng.between(0, 9) {
                    0..=2 => Part::Table,
                    3..=5 if !of_a_participant => Part::Snapshots,
                    _ => Part::Journal,
                };
                // Snapshots are rare, so a run may never reach their third sync.
                let most = if part == Part::Snapshots { 2 } else { 8 };
                Fault::FailedSync {
                    host,
                    part,
                    syncs: rng.between(1, most),
                    data_is_gone: rng.with_probability(50),
                }
            }
            "isolated" => Fault::Isolated(host),
            "cut" => Fault::Cut(from, to),
            "one_way" => Fault::OneWay(from, to),
            "held" => Fault::Held(from, to),
            "slow_network" => Fault::SlowNetwork {
                most_ms: rng.between(50, 400),
            },
            "clock_jump" => {
                // A majority of the nodes that is behind by more than ten minutes refuses all new ids.
                let is_participant = host.starts_with('p');
                let farthest = *rng.pick(&[2_000, if is_participant { 86_400_000 } else { 300_000 }]);
                let far = rng.between(100, farthest) as i64;
                let by_ms = if rng.with_probability(50) { far } else { -far };
                Fault::ClockJump { host, by_ms }
            }
            "low_disk" => Fault::LowDisk(rng.pick(&coordinators).clone()),
            "leader_transfer" => Fault::LeaderTransfer(rng.between(1, self.coordinators)),
            other => unreachable!("unknown fault kind {other}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_plan_is_deterministic_for_a_seed() {
        assert_eq!(format!("{:?}", Plan::of(7)), format!("{:?}", Plan::of(7)));
        assert_ne!(format!("{:?}", Plan::of(7)), format!("{:?}", Plan::of(8)));
    }

    #[test]
    fn few_seeds_cover_every_kind_of_fault_and_some_omit_each() {
        let plans: Vec<BTreeSet<&str>> = (1..=50)
            .map(|seed| {
                let faults = Plan::of(seed).faults;
                faults.iter().map(|planned| planned.fault.kind()).collect()
            })
            .collect();
        for kind in Fault::KINDS {
            let with = plans.iter().filter(|kinds| kinds.contains(kind)).count();
            assert!(
                0 < with && with < plans.len(),
                "{kind} is planned by {with} seeds"
            );
        }
    }
}
