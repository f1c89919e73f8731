//! The simulated machines and their network. Injects faults, ends each one on schedule, and restarts machines
//! as a supervisor would.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use turmoil::Sim;

use crate::cluster::bank::AccountStore;
use crate::cluster::machine::Machine;
use crate::cluster::operator::Leadership;
use crate::database::Database;
use crate::draw::SeededRng;
use crate::environment::clock::{EPOCH, HostClock};
use crate::environment::disk_space;
use crate::environment::failure::Part;
use crate::environment::links::{LinkFault, Links};
use crate::notes::Notes;
use crate::plan::{Fault, Plan};

/// Delay before a supervisor restarts a process that exited.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// Time limit for a process to exit after a storage failure (R10), far more than a failed node's grace
/// periods: 250 ms for its transactions and 250 ms for its connections.
const EXIT_TIMEOUT: Duration = Duration::from_secs(11);
/// The simulator fails a run whose simulated time exceeds twice this duration.
const MAX_DURATION: Duration = Duration::from_secs(300);

/// The simulated network, without hosts.
pub(super) fn build_network(plan: &Plan) -> Sim<'static> {
    turmoil::Builder::new()
        .rng_seed(SeededRng::new(plan.seed, "network").number())
        .epoch(SystemTime::UNIX_EPOCH + EPOCH)
        .simulation_duration(MAX_DURATION * 2)
        .tick_duration(plan.tick)
        .min_message_latency(plan.latency.0)
        .max_message_latency(plan.latency.1)
        .tcp_capacity(65_536)
        .enable_random_order()
        .build()
}

/// The machines of coordinators and participants.
pub(super) fn build_machines(
    plan: &Plan,
    notes: &Notes,
) -> Result<BTreeMap<String, Machine>, unanimo_table::TableError> {
    let mut machines = BTreeMap::new();
    for name in plan.coordinator_hosts() {
        let machine = Machine::new(plan.seed, &name, None, notes);
        machines.insert(name, machine);
    }
    for name in plan.participant_hosts() {
        let store = AccountStore::new(plan.accounts, plan.balance)?;
        let is_shared = plan.shared.contains_key(&name);
        let database = is_shared.then(|| Database::new(&name, store.clone(), notes));
        for host in plan.hosts_of(&name) {
            let mut machine = Machine::new(plan.seed, &host, (host == name).then(|| store.clone()), notes);
            machine.database.clone_from(&database);
            machines.insert(host, machine);
        }
    }
    for (name, machine) in &mut machines {
        machine.clock = HostClock::drifting(plan.drift_ppm.get(name).copied().unwrap_or_default());
    }
    // The nodes poll each other's disks if those have sizes, which slows a run down.
    if plan
        .faults
        .iter()
        .any(|planned| matches!(planned.fault, Fault::LowDisk(_)))
    {
        for name in plan.coordinator_hosts() {
            disk_space::set_low(&name, false);
        }
    }
    if let Some(name) = &plan.marker_sync_fails_on {
        machines[name].fail_sync_in(Part::Folder, 1, plan.seed.is_multiple_of(2));
    }
    Ok(machines)
}

pub(super) struct Testbed {
    plan: Arc<Plan>,
    notes: Notes,
    sim: Sim<'static>,
    links: Links,
    machines: BTreeMap<String, Machine>,
    /// Machines that are down, with the time of their restart.
    restart_at: BTreeMap<String, Duration>,
    /// Active faults: end, number, and kind.
    active_faults: Vec<(Duration, u64, Fault)>,
    /// The next fault number for isolating a machine that has lost power.
    next_number: u64,
    isolations: BTreeMap<String, u64>,
    faults: BTreeMap<String, u64>,
    leadership: Arc<Leadership>,
}

impl Testbed {
    pub(super) fn new(
        plan: Arc<Plan>,
        notes: Notes,
        sim: Sim<'static>,
        machines: BTreeMap<String, Machine>,
        leadership: Arc<Leadership>,
    ) -> Self {
        Self {
            plan,
            notes,
            sim,
            links: Links::default(),
            machines,
            restart_at: BTreeMap::new(),
            active_faults: Vec::new(),
            next_number: 1_000,
            isolations: BTreeMap::new(),
            faults: BTreeMap::new(),
            leadership,
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.sim.elapsed()
    }

    pub(super) fn machines(&self) -> &BTreeMap<String, Machine> {
        &self.machines
    }

    pub(super) fn are_all_up(&self) -> bool {
        self.restart_at.is_empty()
    }

    /// The number of injected faults of each kind.
    pub(super) fn fault_counts(&self) -> &BTreeMap<String, u64> {
        &self.faults
    }

    /// Simulates one tick.
    pub(super) fn step(&mut self) -> turmoil::Result<bool> {
        self.end_faults();
        self.supervise_machines();
        self.sim.step()
    }

    pub(super) fn inject(&mut self, number: u64, fault: Fault, duration: Duration) {
        let leader = format!("c{}", self.leadership.known.load(Ordering::Relaxed));
        let fault = fault.with_leader(&leader);
        let ends = self.sim.elapsed() + duration;
        let is_down = |host: &String| self.restart_at.contains_key(host);
        let host = match &fault {
            Fault::Kill(host)
            | Fault::PowerLoss(host)
            | Fault::PowerCut { host, .. }
            | Fault::FailedSync { host, .. } => Some(host.clone()),
            _ => None,
        };
        if host.as_ref().is_some_and(is_down) {
            self.notes
                .trace("", format!("{fault:?} skipped: the host is down"));
            return;
        }
        self.notes
            .trace("", format!("{fault:?} for {} ms", duration.as_millis()));
        *self.faults.entry(fault.kind().to_owned()).or_default() += 1;
        match &fault {
            Fault::Kill(host) => self.kill(host, duration),
            Fault::PowerLoss(host) => self.lose_power(host, duration),
            Fault::PowerLossEverywhere => self.lose_power_everywhere(duration),
            Fault::PowerCut { host, operations } => self.machines[host].cut_power_in(*operations),
            Fault::FailedSync {
                host,
                part,
                syncs,
                data_is_gone,
            } => self.machines[host].fail_sync_in(*part, *syncs, *data_is_gone),
            Fault::DatabaseRestart(host) => self.restart_database(host, duration),
            Fault::Isolated(host) => self.isolate(number, host),
            Fault::Cut(one, other) => self.links.inject(&self.sim, number, one, other, LinkFault::Cut),
            Fault::OneWay(from, to) => {
                self.links
                    .inject(&self.sim, number, from, to, LinkFault::DropFromFirst);
            }
            Fault::Held(one, other) => self.links.inject(&self.sim, number, one, other, LinkFault::Held),
            Fault::SlowNetwork { most_ms } => {
                let latency = self.max_latency().max(Duration::from_millis(*most_ms));
                self.sim.set_max_message_latency(latency);
            }
            Fault::ClockJump { host, by_ms } => self.machines[host].clock.set_offset(*by_ms),
            Fault::LowDisk(host) => disk_space::set_low(host, true),
            Fault::LeaderTransfer(to) => self.leadership.wanted.store(*to, Ordering::Relaxed),
        }
        self.active_faults.push((ends, number, fault));
    }

    fn end_faults(&mut self) {
        let now = self.sim.elapsed();
        let (ended, still_active) = std::mem::take(&mut self.active_faults)
            .into_iter()
            .partition(|(ends, ..)| *ends <= now);
        self.active_faults = still_active;
        for (_, number, fault) in ended {
            self.end(number, &fault);
        }
    }

    fn end(&mut self, number: u64, fault: &Fault) {
        match fault {
            Fault::Isolated(_) | Fault::Cut(..) | Fault::OneWay(..) | Fault::Held(..) => {
                self.links.end(&self.sim, number);
            }
            Fault::SlowNetwork { .. } => self.sim.set_max_message_latency(self.max_latency()),
            Fault::LowDisk(host) => disk_space::set_low(host, false),
            // Clocks stay wrong at least until all faults end; machines restart on their own schedule.
            Fault::ClockJump { .. }
            | Fault::LeaderTransfer(_)
            | Fault::Kill(_)
            | Fault::PowerLoss(_)
            | Fault::PowerLossEverywhere
            | Fault::DatabaseRestart(_)
            | Fault::PowerCut { .. }
            | Fault::FailedSync { .. } => {}
        }
    }

    /// The maximum latency under the active faults, which may overlap.
    fn max_latency(&self) -> Duration {
        let slowed = self.active_faults.iter().filter_map(|(.., fault)| match fault {
            Fault::SlowNetwork { most_ms } => Some(Duration::from_millis(*most_ms)),
            _ => None,
        });
        slowed.max().unwrap_or(self.plan.latency.1)
    }

    /// Ends the faults. Machines restart on their own schedule.
    pub(super) fn heal(&mut self) {
        self.notes.trace("", "the faults are over");
        for (_, number, fault) in std::mem::take(&mut self.active_faults) {
            self.end(number, &fault);
        }
        if !self.plan.clocks_stay_wrong {
            for machine in self.machines.values() {
                machine.clock.set_offset(0);
            }
        }
    }

    /// Restarts machines that are due, and stops those whose power has failed or whose process has exited.
    fn supervise_machines(&mut self) {
        let now = self.sim.elapsed();
        let needs_attention = |(name, machine): &(&String, &Machine)| match self.restart_at.get(*name) {
            Some(restart_time) => *restart_time <= now,
            None => machine.has_lost_power() || machine.ended().is_some() || machine.failed_since().is_some(),
        };
        let machines = self.machines.iter().filter(needs_attention);
        let machines: Vec<_> = machines
            .map(|(name, machine)| (name.clone(), machine.clone()))
            .collect();
        for (name, machine) in machines {
            if self.restart_at.contains_key(&name) {
                self.start(&name);
            } else if machine.has_lost_power() {
                self.notes.count("power_lost_in_the_middle_of_work");
                self.lose_power(&name, RESTART_DELAY);
            } else if let Some(reason) = machine.ended() {
                if machine.failed_since().is_some() {
                    self.notes.count("stopped_after_a_failed_sync");
                } else {
                    self.notes
                        .record_violation("stopped_without_need", format!("{name}: {reason}"));
                }
                // An operator would restart the machine after a disk failure.
                self.lose_power(&name, RESTART_DELAY);
            } else if machine
                .failed_since()
                .is_some_and(|since| since + EXIT_TIMEOUT < now)
            {
                let what = format!("{name} still runs {EXIT_TIMEOUT:?} after a storage failure");
                self.notes.record_violation("active_after_a_failure", what);
            }
        }
    }

    fn start(&mut self, name: &str) {
        self.restart_at.remove(name);
        if let Some(number) = self.isolations.remove(name) {
            self.links.end(&self.sim, number);
        }
        self.sim.bounce(name);
    }

    fn kill(&mut self, name: &str, duration: Duration) {
        self.note_statistics(&self.machines[name]);
        self.machines[name].stop_disks();
        self.sim.crash(name);
        self.machines[name].after_kill();
        self.restart_at
            .insert(name.to_owned(), self.sim.elapsed() + duration);
    }

    fn lose_power(&mut self, name: &str, duration: Duration) {
        self.note_statistics(&self.machines[name]);
        // Isolates the machine first, because its peers must not see its connections close: a machine without
        // power sends nothing.
        let number = self.next_number;
        self.next_number += 1;
        self.isolate(number, name);
        self.isolations.insert(name.to_owned(), number);
        self.machines[name].stop_disks();
        self.sim.crash(name);
        self.machines[name].after_power_loss();
        self.restart_at
            .insert(name.to_owned(), self.sim.elapsed() + duration);
    }

    fn restart_database(&self, host: &str, duration: Duration) {
        if let Some(database) = &self.machines[host].database {
            database.restart(duration);
        }
    }

    pub(super) fn lose_power_everywhere(&mut self, duration: Duration) {
        for name in self.plan.shared.keys() {
            self.restart_database(name, duration);
        }
        let names: Vec<String> = self.machines.keys().cloned().collect();
        for name in names {
            // A machine whose process was killed still has power and unsynced data.
            let has_power = !self.isolations.contains_key(&name);
            if has_power {
                let restart_at = self.restart_at.get(&name).copied().unwrap_or_default();
                let remaining = restart_at.saturating_sub(self.sim.elapsed());
                self.lose_power(&name, duration.max(remaining));
            }
        }
    }

    fn isolate(&mut self, number: u64, host: &str) {
        let mut others = self.plan.coordinator_hosts();
        others.extend(self.plan.process_hosts());
        others.extend(self.plan.initiator_hosts());
        others.push("o".to_owned());
        for other in others.iter().filter(|other| *other != host) {
            self.links.inject(&self.sim, number, host, other, LinkFault::Cut);
        }
    }

    pub(super) fn note_all_statistics(&self) {
        for machine in self.machines.values() {
            self.note_statistics(machine);
        }
    }

    /// Saves the participant's counters, which a restart resets, by adding them to the run's totals.
    fn note_statistics(&self, machine: &Machine) {
        let Some(participant) = machine.participant() else {
            return;
        };
        let statistics = participant.statistics();
        self.notes
            .add("in_doubt_after_a_restart", statistics.recovered_in_doubt);
        self.notes.add("inquiry", statistics.inquiries);
        self.notes.add("duplicate_message", statistics.duplicates);
        self.notes.add("voted_no", statistics.voted_no);
        self.notes.add("voted_read_only", statistics.voted_read_only);
        self.notes.add("branch_committed", statistics.committed);
        self.notes.add("branch_aborted", statistics.aborted);
        machine.add_refused(statistics.violations);
        if statistics.violations > 0 {
            let what = format!(
                "{} refused {} messages as protocol violations",
                machine.name, statistics.violations
            );
            self.notes.record_violation("contradicting_message", what);
        }
    }
}

#[cfg(test)]
mod tests {
    use unanimo_journal::Disk as _;

    use super::*;
    use crate::run::Run;

    const TICK: Duration = Duration::from_millis(1);

    #[test]
    fn the_slowest_active_fault_sets_the_latency() {
        let mut testbed = Run::new(Plan::of(1), Notes::new(false)).unwrap().testbed;
        testbed.inject(1, Fault::SlowNetwork { most_ms: 400 }, Duration::ZERO);
        testbed.inject(2, Fault::SlowNetwork { most_ms: 50 }, TICK);
        assert_eq!(testbed.max_latency(), Duration::from_millis(400));
        testbed.end_faults();
        assert_eq!(testbed.max_latency(), Duration::from_millis(50));
        testbed.heal();
        assert_eq!(testbed.max_latency(), testbed.plan.latency.1);
    }

    #[test]
    fn a_killed_machine_loses_power_with_the_others() {
        let mut testbed = Run::new(Plan::of(1), Notes::new(false)).unwrap().testbed;
        let disk = testbed.machines["p1"].journal.disk.clone();
        // Many files, because a single file may keep its unsynced data by chance.
        let names: Vec<String> = (0..32).map(|number| format!("file-{number}")).collect();
        for name in &names {
            disk.create(name).unwrap().write_at(&[1], 0).unwrap();
        }
        let is_intact = || names.iter().all(|name| disk.contents(name) == Some(vec![1]));
        testbed.kill("p1", TICK * 2);
        assert!(is_intact());
        testbed.lose_power_everywhere(TICK);
        assert!(!is_intact());
        assert_eq!(
            (testbed.restart_at["p1"], testbed.restart_at["p2"]),
            (TICK * 2, TICK)
        );
    }
}
