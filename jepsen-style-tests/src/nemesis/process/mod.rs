//! Faults of processes: signals, and limits on their resources.

mod file_descriptors;
mod kill;
mod kill_service;
mod memory;
mod memory_limit;
mod pause;
mod restart;

use super::Fault;
use super::target::Target;

/// Kills, pauses and the rolling restart.
pub(super) fn signals() -> Vec<Box<dyn Fault>> {
    let mut faults = kill::all();
    faults.extend(pause::all());
    faults.push(Box::new(restart::RollingRestart::new()));
    faults
}

pub(super) fn limits() -> Vec<Box<dyn Fault>> {
    vec![
        Box::new(file_descriptors::FileDescriptors::new()),
        Box::new(memory::Memory::new()),
    ]
}

pub(super) fn of_agents() -> Vec<Box<dyn Fault>> {
    vec![
        kill::of(Target::Agents),
        pause::of_agents(),
        Box::new(kill_service::KillService::default()),
    ]
}
