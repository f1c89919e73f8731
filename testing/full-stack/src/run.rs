//! One run: starts the processes, injects the planned faults, and checks the state after recovery.

mod testbed;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use self::testbed::Testbed;
use crate::cluster::hosts::run_process;
use crate::cluster::key_ledger::KeyLedger;
use crate::cluster::ledger::Ledger;
use crate::cluster::operator::{Leadership, observe};
use crate::cluster::workload::{Signals, work};
use crate::decision_observer::DecisionObserver;
use crate::environment::process_clock;
use crate::notes::{Notes, Violation};
use crate::plan::{Fault, Plan, ScheduledFault};
use crate::run_checker::{OpenItems, RunChecker};

/// Simulated time limit for resolving everything after the faults. It covers an election, the backoff of all
/// retries, and the keepalive timeout. Most runs need far less.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Real-time limit of one tick, which detects a busy loop.
const WATCHDOG_TIMEOUT: Duration = Duration::from_secs(40);

/// Panics of this process, which runs a single simulation on one thread.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Runs and checks the plan of this seed. Call at most once per process, because clocks and panics are
/// global.
pub(crate) fn run(
    seed: u64,
    print_trace: bool,
    folder: Option<&Path>,
) -> Result<RunResult, Box<dyn std::error::Error>> {
    std::panic::set_hook(Box::new(|panic| {
        // Prints the panic immediately, because the process may crash during the cleanup.
        let _ = writeln!(io::stderr(), "{panic}");
        let mut panics = PANICS.lock();
        panics.push(panic.to_string());
    }));
    let started = process_clock::real_monotonic();
    process_clock::simulate();
    let mut run = Run::new(Plan::of(seed), Notes::new(print_trace))?;
    watch_progress(Arc::clone(&run.steps));
    run.run_and_check();
    let result = run.result(process_clock::real_monotonic().saturating_sub(started));
    if let Some(folder) = folder {
        run.checker().write_evidence(folder)?;
    }
    // Skips the destructors: they do not affect the result, and may panic if the run has panicked.
    std::mem::forget(run);
    Ok(result)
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

struct Run {
    plan: Arc<Plan>,
    notes: Notes,
    ledger: Ledger,
    decided: DecisionObserver,
    signals: Signals,
    testbed: Testbed,
    /// The number of steps, for the watchdog.
    steps: Arc<AtomicU64>,
}

impl Run {
    fn new(plan: Plan, notes: Notes) -> Result<Self, unanimo_table::TableError> {
        let mut sim = testbed::build_network(&plan);
        notes.trace("", format!("{plan:?}"));
        let plan = Arc::new(plan);
        let machines = testbed::build_machines(&plan, &notes)?;
        let journal = |name: &String| machines[name].journal.clone();
        let decided = DecisionObserver::new(
            notes.clone(),
            plan.window,
            plan.coordinator_hosts().iter().map(journal),
            plan.participant_hosts()
                .into_iter()
                .map(|name| (name.clone(), machines[&name].promises()))
                .collect(),
        );
        let (ledger, signals) = (Ledger::new(decided.clone()), Signals::default());
        let keys = KeyLedger::new(ledger.clone());
        for (name, machine) in machines.clone() {
            let (plan, keys) = (Arc::clone(&plan), keys.clone());
            sim.host(name, move || {
                run_process(machine.clone(), Arc::clone(&plan), keys.clone())
            });
        }
        for name in plan.initiator_hosts() {
            sim.client(
                name.clone(),
                work(name, Arc::clone(&plan), keys.clone(), signals.clone()),
            );
        }
        let leadership = Arc::new(Leadership {
            known: 1.into(),
            wanted: 0.into(),
        });
        sim.client(
            "o",
            observe(Arc::clone(&plan), notes.clone(), Arc::clone(&leadership)),
        );
        Ok(Self {
            testbed: Testbed::new(Arc::clone(&plan), notes.clone(), sim, machines, leadership),
            plan,
            notes,
            ledger,
            decided,
            signals,
            steps: Arc::default(),
        })
    }

    fn run_and_check(&mut self) {
        let mut planned: std::collections::VecDeque<_> = self.plan.faults.clone().into();
        let mut number = 0;
        while self.testbed.elapsed() < self.plan.fault_phase {
            while planned
                .front()
                .is_some_and(|planned| planned.at <= self.testbed.elapsed())
            {
                // A cluster takes its first time from the wall clocks, so an operator has to start it with right
                // ones.
                let is_allowed = |planned: &ScheduledFault| {
                    !matches!(planned.fault, Fault::ClockJump { .. }) || self.decided.retention().has_time()
                };
                if let Some(planned) = planned.pop_front().filter(is_allowed) {
                    number += 1;
                    self.testbed.inject(number, planned.fault, planned.lasting);
                }
            }
            if !self.step() {
                return;
            }
        }
        self.testbed.heal();
        self.signals.healed.store(true, Ordering::Relaxed);
        let initiators = self.plan.initiators;
        let all_answered = |run: &Self| run.signals.done.load(Ordering::Relaxed) >= initiators;
        if !self.until_settled("after the faults", all_answered) {
            return;
        }
        if self.plan.power_loss_at_end {
            self.testbed.lose_power_everywhere(Duration::from_millis(500));
            self.notes.count("power_loss_at_end");
            if !self.until_settled("after the last power loss", |_| true) {
                return;
            }
        }
        self.checker().check();
        for machine in self.testbed.machines().values() {
            self.checker().add_to_hash(machine);
        }
    }

    /// Simulates one tick. False if the run cannot continue.
    fn step(&mut self) -> bool {
        self.notes.set_now(self.testbed.elapsed());
        process_clock::set_elapsed(self.testbed.elapsed());
        if let Err(error) = self.testbed.step() {
            self.notes.record_violation("simulation_ended", error.to_string());
            return false;
        }
        let panics = std::mem::take(&mut *PANICS.lock());
        for panic in &panics {
            self.notes.record_violation("panicked", panic.clone());
        }
        self.steps.fetch_add(1, Ordering::Relaxed);
        // Stops the run at a violation, because later events are irrelevant.
        !self.notes.has_violations()
    }

    /// Runs until everything is resolved. Returns false after a violation; exceeding `RECOVERY_TIMEOUT`
    /// counts as one.
    fn until_settled(&mut self, when: &str, is_settled: impl Fn(&Self) -> bool) -> bool {
        let since = self.testbed.elapsed();
        let mut unsettled = OpenItems::default();
        while self.testbed.elapsed() < since + RECOVERY_TIMEOUT {
            for _ in 0..50 {
                if !self.step() {
                    return false;
                }
            }
            unsettled = self.checker().unsettled();
            if !is_settled(self) {
                unsettled.add("initiators wait for outcomes");
            }
            if unsettled.is_empty() && self.testbed.are_all_up() {
                let took = (self.testbed.elapsed() - since).as_millis();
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
            machines: self.testbed.machines(),
        }
    }

    fn result(&self, wall: Duration) -> RunResult {
        self.testbed.note_all_statistics();
        let (trace_lines, trace_hash) = self.notes.hash();
        RunResult {
            seed: self.plan.seed,
            simulated_ms: self.testbed.elapsed().as_millis() as u64,
            wall_ms: wall.as_millis() as u64,
            transactions: self.ledger.all().len() as u64,
            faults: self.testbed.fault_counts().clone(),
            counters: self.notes.counters(),
            violations: self.notes.violations(),
            trace_lines,
            trace_hash,
        }
    }
}

/// The result of one run, printed as one line of JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunResult {
    pub(crate) seed: u64,
    pub(crate) simulated_ms: u64,
    pub(crate) wall_ms: u64,
    pub(crate) transactions: u64,
    pub(crate) faults: BTreeMap<String, u64>,
    pub(crate) counters: BTreeMap<String, u64>,
    pub(crate) violations: Vec<Violation>,
    pub(crate) trace_lines: u64,
    pub(crate) trace_hash: String,
}
