//! V12: each cell equals the sum of the transactions that its participant has applied. This check also finds
//! two errors that cancel out in the total.

use std::collections::BTreeMap;

use crate::checker::{Case, Checker, Findings, needs};
use crate::evidence::{CellEvidence, ParticipantEvidence};
use crate::history::Action;

pub(crate) struct Ledger;

impl Checker for Ledger {
    fn name(&self) -> &'static str {
        "ledger"
    }

    fn checks(&self) -> &'static str {
        "V12: every cell is the sum of its applied changes, and its list has every appended value once"
    }

    fn check(&self, case: &Case<'_>) -> Findings {
        let mut findings = Findings::new(self);
        for (name, participant) in needs::participants(case, &mut findings) {
            findings.count("effects", participant.effects.len() as u64);
            let expected = replay(participant);
            let none = (0, BTreeMap::new());
            for (cell, found) in &participant.cells {
                findings.count("cells", 1);
                let expected = expected.get(cell.as_str()).unwrap_or(&none);
                compare(&format!("{name}/{cell}"), expected, found, &mut findings);
            }
            for cell in expected
                .keys()
                .filter(|cell| !participant.cells.contains_key(**cell))
            {
                let what = format!("{name}/{cell} was changed, but does not exist");
                findings.violate("cell_lost", what, None);
            }
        }
        needs::nonzero_count(&mut findings, "cells");
        findings
    }
}

/// The expected number of a cell, and the count of each value in its list.
type ExpectedCell = (i128, BTreeMap<u64, i64>);

/// Computes the cells from the effects.
fn replay(participant: &ParticipantEvidence) -> BTreeMap<&str, ExpectedCell> {
    let mut cells: BTreeMap<&str, ExpectedCell> = BTreeMap::new();
    for effect in &participant.effects {
        for step in &effect.steps {
            let times = i64::from(effect.times);
            match step.action {
                Action::Add { delta, .. } => {
                    cells.entry(&step.cell).or_default().0 += i128::from(delta) * i128::from(times);
                }
                Action::Append(value) => {
                    *cells.entry(&step.cell).or_default().1.entry(value).or_default() += times;
                }
                // A read changes no value. The store creates the cell if it is missing, so `check` accepts
                // empty cells without effects.
                Action::Read { .. } => {}
            }
        }
    }
    cells
}

fn compare(cell: &str, expected: &ExpectedCell, found: &CellEvidence, findings: &mut Findings) {
    if expected.0 != i128::from(found.number) {
        let what = format!(
            "{cell} has {}, but its effects add up to {}",
            found.number, expected.0
        );
        findings.violate("number_differs", what, None);
    }
    let mut left = expected.1.clone();
    for value in &found.list {
        *left.entry(*value).or_default() -= 1;
    }
    for (value, left) in left {
        match left {
            0 => {}
            1.. => findings.violate(
                "value_lost",
                format!("{cell}: {value} was appended but is missing"),
                None,
            ),
            _ => findings.violate(
                "value_added",
                format!("{cell}: {value} occurs more often than it was appended"),
                None,
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Verdict;
    use crate::checker::synthetic_run::{SyntheticRun, step, tx};

    fn run_with_list() -> SyntheticRun {
        let mut run = SyntheticRun::with_transfers();
        run.commit(tx(20), vec![step("p1", "list", Action::Append(7))]);
        run
    }

    #[test]
    fn cells_that_match_their_effects_pass() {
        let findings = run_with_list().assert(&Ledger, &[]);
        assert_eq!(findings.counted["cells"], 3);
    }

    #[test]
    fn two_errors_do_not_cancel() {
        let mut run = run_with_list();
        run.participant("p1").cells.get_mut("a").unwrap().number += 1;
        run.participant("p2").cells.get_mut("b").unwrap().number -= 1;
        run.assert(&Ledger, &["number_differs"]);
    }

    #[test]
    fn an_effect_without_a_cell_is_found() {
        let mut run = run_with_list();
        run.participant("p1").cells.remove("list");
        run.assert(&Ledger, &["cell_lost"]);
    }

    #[test]
    fn lists_have_each_value_once() {
        let mut lost = run_with_list();
        lost.participant("p1").cells.get_mut("list").unwrap().list.clear();
        lost.assert(&Ledger, &["value_lost"]);
        let mut twice = run_with_list();
        twice.participant("p1").cells.get_mut("list").unwrap().list = vec![7, 7];
        twice.assert(&Ledger, &["value_added"]);
    }

    #[test]
    fn without_cells_the_verdict_is_unknown() {
        let mut run = run_with_list();
        run.evidence.participants.clear();
        assert_eq!(run.check(&Ledger).verdict, Verdict::Unknown);
    }
}
