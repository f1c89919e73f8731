//! The report of a run, and its summary.
//!
//! `history.jsonl` and `evidence.json` are the input, and `result.json` has the checkers' findings. From these
//! and the logs of the processes, [`StoredRun`] writes `report.txt`, which explains a failed run to a person.
//! The [`Summary`] is what a command prints, as text or as JSON.

mod first_invalid;
mod format;
mod log_excerpt;
mod operation;
mod sections;
mod stored_run;
mod summary;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use crate::checker::{Findings, Verdict};
use crate::cluster::Layout;
use crate::nemesis::InjectedFault;

pub use stored_run::{ReportError, StoredRun};
pub use summary::{Quantiles, ReportedViolation, Summary};

/// The parameters and result of a run: `result.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunResult {
    /// The conclusion of all checkers together.
    pub verdict: Verdict,
    /// Determines the random choices of the run's plan.
    pub seed: u64,
    /// The name of the workload that the clients ran.
    pub workload: String,
    /// The number of nodes and participants.
    pub layout: Layout,
    /// Duration of the load, in seconds.
    pub seconds: u64,
    /// The command that repeats the plan.
    pub command: String,
    /// The findings of each checker.
    pub findings: Vec<Findings>,
    /// The injected faults.
    pub faults: Vec<InjectedFault>,
    /// Planned faults that had no effect, or that this machine does not support.
    pub faults_missing: Vec<String>,
    /// Errors of the rig, unexpected process exits, and a blocked final transaction. Any of them fails the
    /// run.
    pub problems: Vec<String>,
}

impl RunResult {
    /// The verdict of a run. Missing faults and problems turn a pass into unknown; a violation always counts.
    pub fn conclude(findings: &[Findings], faults_missing: &[String], problems: &[String]) -> Verdict {
        let complete = faults_missing.is_empty() && problems.is_empty();
        match findings.iter().map(|findings| findings.verdict).max() {
            Some(Verdict::Valid) if !complete => Verdict::Unknown,
            Some(verdict) => verdict,
            None => Verdict::Unknown,
        }
    }
}
