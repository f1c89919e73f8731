//! Mutation testing with planted bugs; the result is the kill table. Needs the feature `mutants`, which
//! includes all bugs in this program; each process activates at most one, chosen at its start.
//!
//! A bug counts as found if it gives a run of real processes the verdict *invalid*, or fails a test that
//! otherwise passes. The verdict *unknown* does not count. As a control, each run and test is first executed
//! without a bug, and must find nothing.

mod detector;
mod plan;
mod table;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use unanimo_core::mutants::Mutant;

use detector::{Detector, DetectorOutcome};
pub use table::{KillTable, MutantRow};

/// Maximum attempts to get a conclusive result from a control run.
const CONTROL_ATTEMPTS: u64 = 3;

/// The bugs to plant, and the limits of the search.
pub struct Campaign {
    /// The mutants, in order.
    pub mutants: Vec<Mutant>,
    /// Maximum time of each detector for one mutant.
    pub timeout: Duration,
    /// This program.
    pub executable: PathBuf,
    /// The folder for the runs. Runs that found a bug or were inconclusive are kept.
    pub folder: PathBuf,
}

/// The mutants with these names; all M mutants if none is given.
///
/// # Errors
///
/// Fails for an unknown name. Also fails for a mutant without detectors, because its campaign would pass
/// without running anything.
pub fn chosen(names: &[String]) -> Result<Vec<Mutant>, String> {
    if names.is_empty() {
        return Ok(Mutant::ALL.to_vec());
    }
    let known = |name: &String| match Mutant::named(name) {
        None => Err(format!("unknown mutant {name:?}")),
        Some(mutant) if plan::of(mutant).is_empty() => Err(format!(
            "only the full-stack simulation detects mutant {name:?}; see testing/full-stack/README.md"
        )),
        Some(mutant) => Ok(mutant),
    };
    names.iter().map(known).collect()
}

impl Campaign {
    /// Tests all mutants.
    ///
    /// # Errors
    ///
    /// If a file or process is unavailable, or on an interrupt.
    pub async fn run(&self) -> std::io::Result<KillTable> {
        let mut table = KillTable::default();
        let mut checked = Vec::new();
        for mutant in &self.mutants {
            let needed = plan::all_are_needed(*mutant);
            let runs_needed = plan::runs_are_needed(*mutant);
            for detector in plan::of(*mutant) {
                if !checked.contains(&detector.to_string()) && detector.unavailable().is_none() {
                    checked.push(detector.to_string());
                    table.without_bug.push(self.run_detector(None, &detector).await?);
                }
                let mut row = self.run_detector(Some(*mutant), &detector).await?;
                row.needed = needed;
                row.runs_needed = runs_needed;
                let caught = row.caught_by.is_some();
                table.rows.push(row);
                if caught && !needed {
                    break;
                }
            }
        }
        Ok(table)
    }

    async fn run_detector(&self, mutant: Option<Mutant>, detector: &Detector) -> std::io::Result<MutantRow> {
        let mut row = MutantRow::of(mutant, detector);
        if let Some(reason) = detector.unavailable() {
            row.note = Some(reason);
            return Ok(row);
        }
        let started = Instant::now();
        let name = mutant.map_or_else(|| "no-bug".to_owned(), Mutant::name);
        loop {
            row.attempts += 1;
            let detector_name = detector.to_string().replace([' ', ',', ':', '(', ')'], "-");
            let folder = self
                .folder
                .join(format!("{name}-{detector_name}-{}", row.attempts));
            let attempt = detector
                .attempt(mutant, row.attempts, &self.executable, &folder)
                .await?;
            tracing::info!(mutant = name, %detector, attempt = row.attempts, ?attempt, "detector attempt finished");
            row.seconds = started.elapsed().as_secs();
            match attempt {
                DetectorOutcome::Caught(by) => {
                    row.caught_by = Some(by);
                    return Ok(row);
                }
                DetectorOutcome::Escaped => {
                    std::fs::remove_dir_all(&folder)?;
                    row.note = None;
                    // Without a bug, one conclusive run is enough.
                    if mutant.is_none() {
                        return Ok(row);
                    }
                }
                DetectorOutcome::Unclear(why) => row.note = Some(why),
            }
            let is_at_limit = match mutant {
                // A control run that is still inconclusive after these attempts fails the campaign.
                None => row.attempts >= CONTROL_ATTEMPTS,
                Some(_) => started.elapsed() >= self.timeout,
            };
            if !detector.is_real() || is_at_limit {
                return Ok(row);
            }
        }
    }
}
