//! The kill table: which planted bugs were found, and by which detectors.

use std::fmt;

use serde::Serialize;
use unanimo_core::mutants::Mutant;

use super::detector::{Detector, Kind};

/// The result of a campaign.
#[derive(Clone, Debug, Default, Serialize)]
pub struct KillTable {
    /// The control runs without a bug, which must find nothing.
    pub(super) without_bug: Vec<MutantRow>,
    /// The mutants, in order.
    pub(super) rows: Vec<MutantRow>,
}

/// The result of one detector for one mutant.
#[derive(Clone, Debug, Serialize)]
pub(super) struct MutantRow {
    /// The mutant; None for a control run.
    pub(super) mutant: Option<String>,
    /// The behaviour that the mutant breaks.
    pub(super) breaks: &'static str,
    pub(super) kind: Kind,
    /// The run, tests or seeds that searched for the mutant.
    pub(super) detector: String,
    /// The checkers with their violations, or the tests, that found the mutant.
    pub(super) caught_by: Option<String>,
    /// Number of attempts.
    pub(super) attempts: u64,
    /// Total duration of all attempts.
    pub(super) seconds: u64,
    /// Why the detector was skipped, or why its result is inconclusive.
    pub(super) note: Option<String>,
}

impl MutantRow {
    pub(super) fn of(mutant: Option<Mutant>, detector: &Detector) -> Self {
        Self {
            mutant: mutant.map(Mutant::name),
            breaks: mutant.map_or("nothing", Mutant::breaks),
            kind: detector.kind(),
            detector: detector.to_string(),
            caught_by: None,
            attempts: 0,
            seconds: 0,
            note: None,
        }
    }

    /// Whether the result is conclusive, and nothing was found.
    fn is_clean(&self) -> bool {
        self.caught_by.is_none() && self.note.is_none()
    }
}

impl KillTable {
    /// Whether every mutant was found, and every control run was conclusive and found nothing.
    pub fn has_passed(&self) -> bool {
        self.without_bug.iter().all(MutantRow::is_clean) && self.escaped().is_empty()
    }

    /// The mutants that some kind of detector has not found.
    fn escaped(&self) -> Vec<&str> {
        let mut escaped: Vec<&str> = Vec::new();
        for row in &self.rows {
            let Some(name) = &row.mutant else { continue };
            let mut same = self
                .rows
                .iter()
                .filter(|other| (&other.mutant, other.kind) == (&row.mutant, row.kind));
            if same.all(|other| other.caught_by.is_none()) && !escaped.contains(&name.as_str()) {
                escaped.push(name);
            }
        }
        escaped
    }
}

impl fmt::Display for KillTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "| Mutant | What is wrong | Detector | Caught by | Attempts | Seconds |"
        )?;
        writeln!(f, "|---|---|---|---|---|---|")?;
        for row in self.without_bug.iter().chain(&self.rows) {
            let name = row.mutant.as_deref().unwrap_or("none");
            let nothing = row.note.as_deref().unwrap_or("nothing");
            let by = row.caught_by.as_deref();
            let by = by.map_or_else(|| format!("({nothing})"), ToOwned::to_owned);
            let (breaks, detector, attempts, seconds) =
                (row.breaks, &row.detector, row.attempts, row.seconds);
            let by = by.replace('|', "/");
            writeln!(
                f,
                "| {name} | {breaks} | {detector} | {by} | {attempts} | {seconds} |"
            )?;
        }
        let escaped = self.escaped();
        for row in self.without_bug.iter().filter(|row| !row.is_clean()) {
            writeln!(
                f,
                "\ncontrol run found something or is inconclusive: {}",
                row.detector
            )?;
        }
        match escaped.as_slice() {
            [] => writeln!(f, "\nevery mutant is caught"),
            escaped => writeln!(f, "\nnot caught: {}", escaped.join(", ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_caught_by_any_of_its_detectors_and_nothing_may_be_caught_without_one() {
        let row = |mutant, caught_by: Option<&str>| MutantRow {
            caught_by: caught_by.map(ToOwned::to_owned),
            ..MutantRow::of(mutant, &Detector::run("bank", "kill-leader"))
        };
        let mut table = KillTable {
            without_bug: vec![row(None, None)],
            rows: vec![row(Some(Mutant::M1), None), row(Some(Mutant::M1), Some("x"))],
        };
        assert!(table.has_passed());
        table.rows.push(row(Some(Mutant::M2), None));
        assert_eq!(table.escaped(), ["M2"]);
        assert!(!table.has_passed());
        table.rows.pop();
        table.without_bug.push(row(None, Some("x")));
        assert!(!table.has_passed());
    }

    #[test]
    fn each_kind_of_detector_has_to_find_the_bug() {
        let row = |detector: Detector, caught_by: Option<&str>| MutantRow {
            caught_by: caught_by.map(ToOwned::to_owned),
            ..MutantRow::of(Some(Mutant::M9), &detector)
        };
        let run = || Detector::run("bank", "kill-leader");
        let test = || Detector::unit_tests("unanimo-coordinator", "raft::tests::crash");
        let mut table = KillTable {
            without_bug: Vec::new(),
            rows: vec![row(run(), None), row(test(), Some("a test"))],
        };
        assert_eq!(table.escaped(), ["M9"]);
        table.rows.push(row(run(), Some("agreement")));
        assert!(table.has_passed());
    }

    #[test]
    fn an_inconclusive_control_run_is_not_clean() {
        let mut row = MutantRow::of(None, &Detector::run("bank", "power-loss"));
        let table = |row: &MutantRow| KillTable {
            without_bug: vec![row.clone()],
            rows: Vec::new(),
        };
        assert!(table(&row).has_passed());
        row.note = Some("inconclusive".to_owned());
        assert!(!table(&row).has_passed());
        assert!(
            table(&row)
                .to_string()
                .contains("control run found something or is inconclusive")
        );
    }
}
