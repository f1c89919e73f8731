//! Soak test: repeats runs for a given time, or until one fails.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::Serialize;
use thiserror::Error;

use crate::checker::Verdict;
use crate::report::{ReportError, StoredRun, Summary};
use crate::run::{Plan, RunError, run};

/// Files that are deleted after a successful run, because they would fill a disk within an hour.
const LARGE_FILES: [&str; 2] = ["history.jsonl", "evidence.json"];

/// The result of a soak.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SoakResult {
    /// The worst verdict of all runs.
    pub verdict: Option<Verdict>,
    /// Number of runs, by workload.
    pub runs: BTreeMap<String, u64>,
    /// The first and the last seed.
    pub seeds: Option<(u64, u64)>,
    /// Number of operations.
    pub operations: u64,
    /// Number of successful operations.
    pub ok: u64,
    /// Number of definite failures.
    pub fail: u64,
    /// Operations with an unknown outcome.
    pub info: u64,
    /// Number of injections that had an effect, by fault.
    pub faults: BTreeMap<String, u64>,
    /// The longest time in doubt, in milliseconds.
    pub in_doubt_ms_max: Option<u64>,
    /// The longest recovery after a fault, in milliseconds.
    pub recovery_ms_max: Option<u64>,
    /// The failed run, if any.
    pub failed: Option<Summary>,
}

/// A soak ended without a verdict.
#[derive(Debug, Error)]
pub enum SoakError {
    /// The next run cannot be planned.
    #[error("cannot plan the next run: {0}")]
    Plan(Box<dyn std::error::Error>),
    /// A run ended without a result.
    #[error("the run in {} failed: {source}", folder.display())]
    Run {
        /// The folder of the failed run.
        folder: PathBuf,
        /// The error that stopped the run.
        source: Box<RunError>,
    },
    /// A report cannot be written.
    #[error(transparent)]
    Report(#[from] ReportError),
    /// The files of a successful run cannot be deleted.
    #[error("cannot clean up {}: {source}", path.display())]
    CleanUp {
        /// The path that could not be deleted.
        path: PathBuf,
        /// The error that the operating system reported.
        source: io::Error,
    },
}

/// Executes plans for this long, and stops at the first failure. `plans` creates the next plan, with a folder
/// of its own.
pub async fn soak(
    duration: Duration,
    mut plans: impl FnMut(u64) -> Result<Plan, Box<dyn std::error::Error>>,
    mut print: impl FnMut(&Summary),
) -> Result<SoakResult, SoakError> {
    let deadline = Instant::now() + duration;
    let mut totals = SoakResult::default();
    for number in 0.. {
        let plan = plans(number).map_err(SoakError::Plan)?;
        let folder = plan.folder.clone();
        let ended = run(plan).await;
        let result = ended.map_err(|source| SoakError::Run {
            folder: folder.clone(),
            source: source.into(),
        })?;
        let summary = StoredRun::new(&folder, result)?.write()?;
        print(&summary);
        totals.add(&summary);
        if summary.verdict != Verdict::Valid {
            break;
        }
        clean_up(&folder)?;
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(totals)
}

fn clean_up(folder: &Path) -> Result<(), SoakError> {
    for path in LARGE_FILES.map(|name| folder.join(name)) {
        std::fs::remove_file(&path).map_err(|source| SoakError::CleanUp { path, source })?;
    }
    let path = folder.join("data");
    std::fs::remove_dir_all(&path).map_err(|source| SoakError::CleanUp { path, source })
}

impl SoakResult {
    fn add(&mut self, summary: &Summary) {
        self.verdict = self.verdict.max(Some(summary.verdict));
        *self.runs.entry(summary.workload.clone()).or_default() += 1;
        let first = self.seeds.map_or(summary.seed, |(first, _)| first);
        self.seeds = Some((first, summary.seed));
        self.operations += summary.operations;
        self.ok += summary.ok;
        self.fail += summary.fail;
        self.info += summary.info;
        for (fault, count) in &summary.faults {
            *self.faults.entry(fault.clone()).or_default() += count;
        }
        self.in_doubt_ms_max = self
            .in_doubt_ms_max
            .max(summary.in_doubt_ms.map(|times| times.max));
        self.recovery_ms_max = self
            .recovery_ms_max
            .max(summary.recovery_ms.map(|times| times.max));
        if summary.verdict != Verdict::Valid {
            self.failed = Some(summary.clone());
        }
    }
}

/// The text for the terminal.
impl fmt::Display for SoakResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = |counts: &BTreeMap<String, u64>| {
            let counts = counts.iter().map(|(name, count)| format!("{name} {count}"));
            counts.collect::<Vec<_>>().join(", ")
        };
        let runs: u64 = self.runs.values().sum();
        let faults: u64 = self.faults.values().sum();
        let verdict = match self.verdict {
            Some(Verdict::Valid) => "valid",
            Some(Verdict::Invalid) => "invalid",
            Some(Verdict::Unknown) | None => "unknown",
        };
        writeln!(f, "{verdict}: {runs} runs ({})", counts(&self.runs))?;
        let Self {
            operations,
            ok,
            fail,
            info,
            ..
        } = self;
        writeln!(f, "  {operations} operations: {ok} ok, {fail} fail, {info} info")?;
        writeln!(f, "  {faults} faults: {}", counts(&self.faults))?;
        if let Some((first, last)) = self.seeds {
            writeln!(f, "  seeds {first} to {last}")?;
        }
        let ms = |ms: Option<u64>| ms.map_or("not known".to_owned(), |ms| format!("{ms} ms"));
        writeln!(f, "  longest in doubt: {}", ms(self.in_doubt_ms_max))?;
        write!(f, "  slowest recovery: {}", ms(self.recovery_ms_max))?;
        match &self.failed {
            Some(failed) => write!(f, "\n\nthe failed run:\n{failed}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::Quantiles;

    fn summary(verdict: Verdict, workload: &str, seed: u64, max: Option<u64>) -> Summary {
        Summary {
            verdict,
            seed,
            workload: workload.to_owned(),
            operations: 10,
            ok: 7,
            fail: 2,
            info: 1,
            faults: [("kill-leader".to_owned(), 2)].into(),
            faults_missing: vec![],
            violations: vec![],
            missing: vec![],
            in_doubt_ms: max.map(|max| Quantiles { p50: 1, p99: 2, max }),
            recovery_ms: None,
            report: PathBuf::from("report.txt"),
            command: format!("run --seed {seed}"),
        }
    }

    #[test]
    fn the_result_is_the_worst_verdict_with_the_failed_run() {
        let mut totals = SoakResult::default();
        totals.add(&summary(Verdict::Valid, "bank", 3, Some(50)));
        totals.add(&summary(Verdict::Valid, "append", 4, None));
        assert_eq!(
            (totals.verdict, totals.failed.is_none()),
            (Some(Verdict::Valid), true)
        );
        totals.add(&summary(Verdict::Unknown, "bank", 5, Some(20)));
        assert_eq!(totals.verdict, Some(Verdict::Unknown));
        assert_eq!(totals.seeds, Some((3, 5)));
        assert_eq!(
            [totals.operations, totals.ok, totals.fail, totals.info],
            [30, 21, 6, 3]
        );
        assert_eq!((totals.faults["kill-leader"], totals.runs["bank"]), (6, 2));
        assert_eq!((totals.in_doubt_ms_max, totals.recovery_ms_max), (Some(50), None));
        let text = totals.to_string();
        assert!(
            text.starts_with("unknown: 3 runs (append 1, bank 2)") && text.ends_with("run --seed 5"),
            "{text}"
        );
    }
}
