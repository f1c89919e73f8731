//! Applies steps to cells, for every kind of storage.

use std::collections::{BTreeMap, BTreeSet};

use unanimo_core::{Cause, Reason};

use super::locks::LockMode;
use crate::wire::{Cell, Step, step};

/// Part of the reason in a No vote for an insufficient balance. In the message, the minimum balance follows
/// this text.
pub(crate) const INSUFFICIENT_BALANCE: &str = "would leave less than";

/// The cell after a step; None if the step only reads. An error is the reason for a No vote.
pub(super) fn apply_step(mut cell: Cell, step: &Step) -> Result<Option<Cell>, Reason> {
    match &step.action {
        Some(step::Action::Add(add)) => {
            let sum = cell.number.checked_add(add.delta);
            let Some(number) = sum.filter(|number| *number >= add.floor) else {
                let text = format!(
                    "cell {} has {}, {} {INSUFFICIENT_BALANCE} {}",
                    cell.name, cell.number, add.delta, add.floor
                );
                return Err(Reason::new(Cause::Refused, text));
            };
            cell.number = number;
        }
        Some(step::Action::Append(value)) => cell.list.push(*value),
        Some(step::Action::Read(_)) => return Ok(None),
        None => return Err(Reason::not_understood("a step without an action")),
    }
    Ok(Some(cell))
}

/// Applies steps to the cells that they name, and returns the names of the changed cells. An error is the
/// reason for a No vote.
pub(super) fn apply_all(
    cells: &mut BTreeMap<String, Cell>,
    steps: &[Step],
) -> Result<BTreeSet<String>, Reason> {
    let mut written = BTreeSet::new();
    for step in steps {
        let Some(cell) = cells.get_mut(&step.cell) else {
            return Err(Reason::failed(format!("cell {} is not locked", step.cell)));
        };
        if let Some(updated) = apply_step(cell.clone(), step)? {
            *cell = updated;
            written.insert(step.cell.clone());
        }
    }
    Ok(written)
}

/// The cell that each read returns, in the order of the steps. Callers pass the cells with all steps applied,
/// so a read also sees later writes of the same call.
pub(super) fn cells_read(cells: &BTreeMap<String, Cell>, steps: &[Step]) -> Vec<Cell> {
    let reads = steps.iter().filter(|step| is_read(step));
    reads.filter_map(|step| cells.get(&step.cell).cloned()).collect()
}

/// The required locks, sorted by name. A write lock covers reads.
pub(super) fn required_locks(steps: &[Step]) -> Vec<(String, LockMode)> {
    let mut locks = BTreeMap::new();
    for step in steps {
        let mode = if is_read(step) {
            LockMode::Read
        } else {
            LockMode::Write
        };
        let known = locks.entry(step.cell.clone()).or_insert(mode);
        if mode == LockMode::Write {
            *known = mode;
        }
    }
    locks.into_iter().collect()
}

fn is_read(step: &Step) -> bool {
    matches!(step.action, Some(step::Action::Read(_)))
}
