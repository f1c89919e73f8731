//! Fault injection. Every fault provides evidence that it had an effect.

mod clock;
mod database;
mod disk;
mod draw;
mod error;
mod fake_clock;
mod fault;
mod file_descriptors;
mod idle;
mod kill;
mod membership;
mod memory;
mod memory_limit;
mod messages;
mod monotonic;
mod packets;
mod partition;
mod pause;
mod process;
mod restart;
mod target;
mod transfer;

use unanimo_core::mutants::{self, Mutant};

use self::fault::HEALTHY_TIMEOUT;

pub use draw::draw;
pub use error::NemesisError;
pub use fault::{Fault, InjectedFault};

/// All faults, except database faults.
pub fn all() -> Vec<Box<dyn Fault>> {
    unless_idle(real())
}

/// All faults of database servers, for runs in which a participant has one.
pub fn of_databases() -> Vec<Box<dyn Fault>> {
    unless_idle(database::all())
}

/// The faults for runs in which participants have no data folders: database faults and kills. A kill affects only
/// the first of a participant's two processes.
pub fn without_folders() -> Vec<Box<dyn Fault>> {
    unless_idle(kill::all().into_iter().chain(database::all()).collect())
}

fn unless_idle(faults: Vec<Box<dyn Fault>>) -> Vec<Box<dyn Fault>> {
    match mutants::is_on(Mutant::M30) {
        true => faults.into_iter().map(idle::IdleFault::instead_of).collect(),
        false => faults,
    }
}

fn real() -> Vec<Box<dyn Fault>> {
    let mut faults: Vec<Box<dyn Fault>> = Vec::new();
    faults.extend(kill::all());
    faults.extend(pause::all());
    faults.push(Box::new(restart::RollingRestart::new()));
    faults.push(Box::new(transfer::LeaderTransfer::new()));
    faults.push(Box::new(membership::Membership::new()));
    faults.push(Box::new(file_descriptors::FileDescriptors::new()));
    faults.push(Box::new(memory::Memory::new()));
    faults.extend(clock::all());
    faults.push(Box::new(monotonic::MonotonicOffset::new()));
    faults.extend(partition::all());
    faults.extend(packets::all());
    faults.extend(disk::all());
    faults.extend(messages::all());
    faults
}
