//! Runs many seeds and sums up the results.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use serde_json::json;

use crate::counters::{Counters, FaultCounter, Sometimes};
use crate::observer::BrokenInvariant;
use crate::runner::run::{RunResult, TranscriptFormat, run};
use crate::schedule::draw;

/// Minimum number of runs for which a counter at zero is an error.
const MIN_RUNS_FOR_COVERAGE: u64 = 1000;

/// The aggregated results of many runs.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of runs.
    pub seeds: u64,
    /// Simulated time of all runs, in microseconds.
    pub simulated_us: u64,
    /// Real time of all runs.
    pub wall_seconds: f64,
    /// Number of decided transactions.
    pub transactions: u64,
    /// Number of events.
    pub events: u64,
    faults: Counters<FaultCounter>,
    counters: Counters<Sometimes>,
    /// The seeds whose runs violated a rule.
    pub violations: Vec<(u64, BrokenInvariant)>,
    /// A hash of each seed's transcript, if requested.
    pub hashes: BTreeMap<u64, u64>,
    jobs: usize,
}

impl Report {
    fn add(&mut self, seed: u64, outcome: RunResult, with_hash: bool) {
        self.seeds += 1;
        self.simulated_us += outcome.simulated_us;
        self.transactions += outcome.transactions;
        self.events += outcome.events;
        self.faults.add(&outcome.faults);
        self.counters.add(&outcome.counters);
        if with_hash {
            self.hashes.insert(seed, outcome.hash);
        }
        if let Some(broken) = outcome.broken {
            self.violations.push((seed, broken));
        }
    }

    fn merge(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.simulated_us += other.simulated_us;
        self.transactions += other.transactions;
        self.events += other.events;
        self.faults.add(&other.faults);
        self.counters.add(&other.counters);
        self.hashes.extend(other.hashes);
        self.violations.extend(other.violations);
    }

    /// Injected faults, by name.
    pub fn faults(&self) -> BTreeMap<&'static str, u64> {
        self.faults.list()
    }

    /// Counters of situations that have to occur, by name.
    pub fn counters(&self) -> BTreeMap<&'static str, u64> {
        self.counters.list()
    }

    /// The coverage counters that stayed at zero. Empty if there were too few runs to require coverage.
    pub fn missing(&self) -> Vec<&'static str> {
        if self.seeds < MIN_RUNS_FOR_COVERAGE {
            return Vec::new();
        }
        let mut missing = self.faults.missing();
        missing.extend(self.counters.missing());
        missing
    }

    /// Whether at least one seed ran, no rule was violated, and no required coverage counter stayed at zero.
    pub fn is_valid(&self) -> bool {
        self.seeds > 0 && self.violations.is_empty() && self.missing().is_empty()
    }

    /// The report as one line of JSON.
    pub fn to_json(&self) -> String {
        let violation = |(seed, broken): &(u64, BrokenInvariant)| {
            json!({
                "seed": seed,
                "invariant": broken.invariant,
                "what": broken.what,
                "event": broken.event,
                "at_ms": broken.at_us / 1000,
            })
        };
        let simulated_seconds = self.simulated_us as f64 / 1e6;
        let wall = self.wall_seconds.max(1e-9);
        json!({
            "seeds": self.seeds,
            "simulated_seconds": simulated_seconds,
            "wall_seconds": self.wall_seconds,
            "simulated_over_wall": simulated_seconds / wall,
            "jobs": self.jobs,
            "transactions": self.transactions,
            "transactions_per_second": self.transactions as f64 / wall,
            "events": self.events,
            "faults": self.faults(),
            "counters": self.counters(),
            "missing": self.missing(),
            "violations": self.violations.iter().map(violation).collect::<Vec<_>>(),
        })
        .to_string()
    }
}

/// Prints the seed if its run panics.
struct PanicReporter(u64);

impl Drop for PanicReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("seed {}: panicked", self.0);
        }
    }
}

/// Runs these seeds. With `stop_at_first` it stops after the first seed that violates a rule.
pub fn simulate(seeds: std::ops::Range<u64>, jobs: usize, hashes: bool, stop_at_first: bool) -> Report {
    let started = Instant::now();
    let format = if hashes {
        TranscriptFormat::Hash
    } else {
        TranscriptFormat::Nothing
    };
    let (next, found) = (AtomicU64::new(seeds.start), AtomicBool::new(false));
    let total = Mutex::new(Report::default());
    let work = || {
        let mut report = Report::default();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end || (stop_at_first && found.load(Ordering::Relaxed)) {
                break;
            }
            let reporter = PanicReporter(seed);
            let outcome = run(&Rc::new(draw(seed)), format);
            drop(reporter);
            if outcome.broken.is_some() {
                found.store(true, Ordering::Relaxed);
            }
            report.add(seed, outcome, hashes);
        }
        match total.lock() {
            Ok(mut total) => total.merge(report),
            Err(poisoned) => poisoned.into_inner().merge(report),
        }
    };
    let jobs = jobs.max(1);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    let mut total = match total.into_inner() {
        Ok(total) => total,
        Err(poisoned) => poisoned.into_inner(),
    };
    total.violations.sort_by_key(|(seed, _)| *seed);
    total.wall_seconds = started.elapsed().as_secs_f64();
    total.jobs = jobs;
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncovered_faults_and_situations_are_reported_as_missing() {
        let mut report = Report {
            seeds: MIN_RUNS_FOR_COVERAGE,
            ..Report::default()
        };
        report.faults.count(FaultCounter::ClockJump);
        report.counters.count(Sometimes::Committed);
        let missing = report.missing();
        assert!(missing.contains(&"one_way_cut") && missing.contains(&"aborted"));
        assert!(!missing.contains(&"clock_jump") && !missing.contains(&"committed"));
        assert!(!report.is_valid());
        report.seeds = MIN_RUNS_FOR_COVERAGE - 1;
        assert!(report.is_valid(), "too few runs to require every counter");
    }
}
