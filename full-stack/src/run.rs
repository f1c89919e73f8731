//! One run: machines, network and faults, and the final checks after recovery.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use turmoil::Sim;

use crate::cluster::bank::AccountStore;
use crate::cluster::hosts::{coordinate, participate};
use crate::cluster::initiator::{Initiator, Signals};
use crate::cluster::ledger::Ledger;
use crate::cluster::machine::Machine;
use crate::cluster::observer::observe;
use crate::decision_observer::DecisionObserver;
use crate::draw::SeededRng;
use crate::environment::clock::EPOCH;
use crate::environment::failure::Part;
use crate::environment::links::{LinkFault, Links};
use crate::environment::process_clock;
use crate::notes::Notes;
use crate::outcome::Outcome;
use crate::plan::{Fault, Plan};
use crate::run_checker::{OpenItems, RunChecker};

/// Simulated time limit for resolving everything after the faults. It covers an election, the backoff of all retries, and the keepalive
/// timeout. Most runs need far less.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay before a supervisor restarts a process that exited.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// Time limit for a process to exit after a storage failure (R10), far more than a failed node's grace periods: 250 ms for its
/// transactions and 250 ms for its connections.
const EXIT_TIMEOUT: Duration = Duration::from_secs(11);
/// The simulator fails a run whose simulated time exceeds twice this duration.
const MAX_DURATION: Duration = Duration::from_secs(300);
/// Real-time limit of one simulated millisecond, which detects a busy loop.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(40);
const TICK: Duration = Duration::from_millis(1);

/// Panics of this process, which runs a single simulation on one thread.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs and checks the plan of this seed. Call at most once per process, because clocks and panics are global.
pub(crate) fn run(
    seed: u64,
    print_trace: bool,
    folder: Option<&Path>,
) -> Result<Outcome, Box<dyn std::error::Error>> {
    seed_raft(seed);
    std::panic::set_hook(Box::new(|panic| {
        // Prints the panic immediately, because the process may crash during the cleanup.
        let _ = writeln!(io::stderr(), "{panic}");
        let mut panics = PANICS.lock().unwrap_or_else(PoisonError::into_inner);
        panics.push(panic.to_string());
    }));
    let started = process_clock::real_monotonic();
    process_clock::simulate();
    let mut run = Run::new(Plan::of(seed), Notes::new(print_trace))?;
    watch_progress(Arc::clone(&run.steps));
    run.run_and_check();
    let outcome = run.outcome(process_clock::real_monotonic().saturating_sub(started));
    if let Some(folder) = folder {
        run.checker().write_evidence(folder)?;
    }
    // Skips the destructors: they do not affect the result, and may panic if the run has panicked.
    std::mem::forget(run);
    Ok(outcome)
}

/// Watchdog: ends the process if simulated time stops advancing, which happens when a task never yields.
fn watch_progress(steps: Arc<AtomicU64>) {
    std::thread::spawn(move || {
        let mut before = steps.load(Ordering::Relaxed);
        loop {
            std::thread::sleep(WATCHDOG_TIMEOUT);
            let now = steps.load(Ordering::Relaxed);
            if now == before {
                let _ = writeln!(io::stderr(), "simulated time has stopped: a task never yields");
                std::process::exit(1);
            }
            before = now;
        }
    });
}

fn seed_raft(seed: u64) {
    let seed = SeededRng::new(seed, "raft").number();
    #[cfg(tokio_unstable)]
    unanimo_coordinator::seed_raft(seed);
    // Not reached: `main` refuses a build without a seeded tokio.
    #[cfg(not(tokio_unstable))]
    let _ = seed;
}

/// The machines of coordinators and participants.
fn machines(plan: &Plan, notes: &Notes) -> Result<BTreeMap<String, Machine>, unanimo_table::TableError> {
    let mut machines = BTreeMap::new();
    for name in plan.coordinator_hosts() {
        let machine = Machine::new(plan.seed, &name, None, notes);
        machines.insert(name, machine);
    }
    for name in plan.participant_hosts() {
        let store = AccountStore::new(plan.accounts, plan.balance)?;
        let machine = Machine::new(plan.seed, &name, Some(store), notes);
        machines.insert(name, machine);
    }
    if let Some(name) = &plan.marker_sync_fails_on {
        machines[name].fail_sync_in(Part::Folder, 1, plan.seed.is_multiple_of(2));
    }
    Ok(machines)
}

struct Run {
    plan: Arc<Plan>,
    notes: Notes,
    ledger: Ledger,
    decided: DecisionObserver,
    signals: Signals,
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
    /// The number of steps, for the watchdog.
    steps: Arc<AtomicU64>,
    /// The last known leader.
    leader: Arc<AtomicU64>,
}

impl Run {
    fn new(plan: Plan, notes: Notes) -> Result<Self, unanimo_table::TableError> {
        let mut sim = turmoil::Builder::new()
            .rng_seed(SeededRng::new(plan.seed, "network").number())
            .epoch(SystemTime::UNIX_EPOCH + EPOCH)
            .simulation_duration(MAX_DURATION * 2)
            .tick_duration(TICK)
            .min_message_latency(plan.latency.0)
            .max_message_latency(plan.latency.1)
            .tcp_capacity(65_536)
            .enable_random_order()
            .build();
        notes.trace("", format!("{plan:?}"));
        let plan = Arc::new(plan);
        let machines = machines(&plan, &notes)?;
        let journal = |name: &String| machines[name].journal.clone();
        let decided = DecisionObserver::new(
            notes.clone(),
            plan.coordinator_hosts().iter().map(journal),
            plan.participant_hosts()
                .into_iter()
                .map(|name| (name.clone(), journal(&name)))
                .collect(),
        );
        for name in plan.coordinator_hosts() {
            let machine = machines[&name].clone();
            let (plan, decided) = (Arc::clone(&plan), decided.clone());
            sim.host(name, move || {
                coordinate(machine.clone(), Arc::clone(&plan), decided.clone())
            });
        }
        for name in plan.participant_hosts() {
            let machine = machines[&name].clone();
            let (plan, decided) = (Arc::clone(&plan), decided.clone());
            sim.host(name, move || {
                participate(machine.clone(), Arc::clone(&plan), decided.clone())
            });
        }
        let (ledger, signals) = (Ledger::new(decided.clone()), Signals::default());
        for name in plan.initiator_hosts() {
            let initiator = Initiator {
                name: name.clone(),
                plan: Arc::clone(&plan),
                ledger: ledger.clone(),
                notes: notes.clone(),
                signals: signals.clone(),
            };
            sim.client(name, initiator.work());
        }
        let leader = Arc::new(AtomicU64::new(1));
        sim.client(
            "o",
            observe(Arc::clone(&plan), notes.clone(), Arc::clone(&leader)),
        );
        Ok(Self {
            plan,
            notes,
            ledger,
            decided,
            signals,
            sim,
            links: Links::default(),
            machines,
            restart_at: BTreeMap::new(),
            active_faults: Vec::new(),
            next_number: 1_000,
            isolations: BTreeMap::new(),
            faults: BTreeMap::new(),
            steps: Arc::default(),
            leader,
        })
    }

    fn run_and_check(&mut self) {
        let mut planned: std::collections::VecDeque<_> = self.plan.faults.clone().into();
        let mut number = 0;
        while self.sim.elapsed() < self.plan.fault_phase {
            while planned
                .front()
                .is_some_and(|planned| planned.at <= self.sim.elapsed())
            {
                if let Some(planned) = planned.pop_front() {
                    number += 1;
                    self.inject(number, planned.fault, planned.lasting);
                }
            }
            if !self.step() {
                return;
            }
        }
        self.heal();
        let initiators = self.plan.initiators;
        let all_answered = |run: &Self| run.signals.done.load(Ordering::Relaxed) >= initiators;
        if !self.until_settled("after the faults", all_answered) {
            return;
        }
        if self.plan.power_loss_at_end {
            self.lose_power_everywhere(Duration::from_millis(500));
            self.notes.count("power_loss_at_end");
            if !self.until_settled("after the last power loss", |_| true) {
                return;
            }
        }
        self.checker().check();
        for machine in self.machines.values() {
            self.checker().add_to_hash(machine);
        }
    }

    /// Simulates one millisecond. False if the run cannot continue.
    fn step(&mut self) -> bool {
        self.notes.set_now(self.sim.elapsed());
        process_clock::set_elapsed(self.sim.elapsed());
        self.end_faults();
        self.supervise_machines();
        if let Err(error) = self.sim.step() {
            self.notes.record_violation("simulation_ended", error.to_string());
            return false;
        }
        let panics = std::mem::take(&mut *PANICS.lock().unwrap_or_else(PoisonError::into_inner));
        for panic in &panics {
            self.notes.record_violation("panicked", panic.clone());
        }
        self.steps.fetch_add(1, Ordering::Relaxed);
        // Events after a violation are irrelevant.
        !self.notes.has_violations()
    }

    /// Runs until everything is resolved. Returns false after a violation; exceeding `RECOVERY_TIMEOUT` counts as one.
    fn until_settled(&mut self, when: &str, is_settled: impl Fn(&Self) -> bool) -> bool {
        let since = self.sim.elapsed();
        let mut unsettled = OpenItems::default();
        while self.sim.elapsed() < since + RECOVERY_TIMEOUT {
            for _ in 0..50 {
                if !self.step() {
                    return false;
                }
            }
            unsettled = self.checker().unsettled();
            if !is_settled(self) {
                unsettled.add("initiators wait for outcomes");
            }
            if unsettled.is_empty() && self.restart_at.is_empty() {
                let took = (self.sim.elapsed() - since).as_millis();
                self.notes
                    .trace("", format!("everything is resolved {when}, {took} ms later"));
                return true;
            }
        }
        self.notes
            .record_violation("unresolved", format!("{when}: {unsettled}"));
        self.checker().check();
        false
    }

    fn checker(&self) -> RunChecker<'_> {
        RunChecker {
            plan: &self.plan,
            notes: &self.notes,
            ledger: &self.ledger,
            decided: &self.decided,
            machines: &self.machines,
        }
    }

    fn inject(&mut self, number: u64, fault: Fault, duration: Duration) {
        let leader = format!("c{}", self.leader.load(Ordering::Relaxed));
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
            Fault::ClockJump { host, by_ms } => self.machines[host].clock.jump(*by_ms),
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
            // Clocks stay wrong until all faults end; machines restart on their own schedule.
            Fault::ClockJump { .. }
            | Fault::Kill(_)
            | Fault::PowerLoss(_)
            | Fault::PowerLossEverywhere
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

    /// Ends the network and clock faults. Machines restart on their own schedule.
    fn heal(&mut self) {
        self.notes.trace("", "the faults are over");
        for (_, number, fault) in std::mem::take(&mut self.active_faults) {
            self.end(number, &fault);
        }
        for machine in self.machines.values() {
            machine.clock.clear_offset();
        }
        self.signals.healed.store(true, Ordering::Relaxed);
    }

    /// Restarts machines that are due, and stops those whose power has failed or whose process has exited.
    fn supervise_machines(&mut self) {
        let now = self.sim.elapsed();
        let names: Vec<String> = self.machines.keys().cloned().collect();
        for name in names {
            if let Some(restart_time) = self.restart_at.get(&name) {
                if *restart_time <= now {
                    self.start(&name);
                }
                continue;
            }
            let machine = self.machines[&name].clone();
            if machine.has_lost_power() {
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
        self.note_statistics(name);
        self.machines[name].stop_disks();
        self.sim.crash(name);
        self.machines[name].after_kill();
        self.restart_at
            .insert(name.to_owned(), self.sim.elapsed() + duration);
    }

    fn lose_power(&mut self, name: &str, duration: Duration) {
        self.note_statistics(name);
        // Isolates the machine first, because its peers must not see its connections close: a machine without power sends nothing.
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

    fn lose_power_everywhere(&mut self, duration: Duration) {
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
        others.extend(self.plan.participant_hosts());
        others.extend(self.plan.initiator_hosts());
        others.push("o".to_owned());
        for other in others.iter().filter(|other| *other != host) {
            self.links.inject(&self.sim, number, host, other, LinkFault::Cut);
        }
    }

    /// Saves the participant's counters, which a restart resets, by adding them to the run's totals.
    fn note_statistics(&self, name: &str) {
        self.checker().note_statistics(&self.machines[name]);
    }

    fn outcome(&self, wall: Duration) -> Outcome {
        for machine in self.machines.values() {
            self.checker().note_statistics(machine);
        }
        let (trace_lines, trace_hash) = self.notes.hash();
        Outcome {
            seed: self.plan.seed,
            simulated_ms: self.sim.elapsed().as_millis() as u64,
            wall_ms: wall.as_millis() as u64,
            transactions: self.ledger.all().len() as u64,
            faults: self.faults.clone(),
            counters: self.notes.counters(),
            violations: self.notes.violations(),
            trace_lines,
            trace_hash,
        }
    }
}

#[cfg(test)]
mod tests {
    use unanimo_journal::Disk as _;

    use super::*;

    #[test]
    fn the_slowest_active_fault_sets_the_latency() {
        let mut run = Run::new(Plan::of(1), Notes::new(false)).unwrap();
        run.inject(1, Fault::SlowNetwork { most_ms: 400 }, Duration::ZERO);
        run.inject(2, Fault::SlowNetwork { most_ms: 50 }, TICK);
        assert_eq!(run.max_latency(), Duration::from_millis(400));
        run.end_faults();
        assert_eq!(run.max_latency(), Duration::from_millis(50));
        run.heal();
        assert_eq!(run.max_latency(), run.plan.latency.1);
    }

    #[test]
    fn a_killed_machine_loses_power_with_the_others() {
        let mut run = Run::new(Plan::of(1), Notes::new(false)).unwrap();
        let disk = run.machines["p1"].journal.disk.clone();
        // Many files, because each may keep its unsynced data by chance.
        let names: Vec<String> = (0..32).map(|number| format!("file-{number}")).collect();
        for name in &names {
            disk.create(name).unwrap().write_at(&[1], 0).unwrap();
        }
        let is_intact = || names.iter().all(|name| disk.contents(name) == Some(vec![1]));
        run.kill("p1", TICK * 2);
        assert!(is_intact());
        run.lose_power_everywhere(TICK);
        assert!(!is_intact());
        assert_eq!((run.restart_at["p1"], run.restart_at["p2"]), (TICK * 2, TICK));
    }
}
