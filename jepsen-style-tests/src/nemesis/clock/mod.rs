//! Faults of a process's wall clock or monotonic clock.

mod fake_clock;
mod monotonic;
mod wall;

use super::Fault;

pub(super) fn all() -> Vec<Box<dyn Fault>> {
    let mut faults = wall::all();
    faults.push(Box::new(monotonic::MonotonicOffset::new()));
    faults
}
