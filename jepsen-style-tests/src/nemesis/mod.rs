//! Fault injection. Every fault provides evidence that it had an effect.

mod clock;
mod database;
mod disk;
mod draw;
mod effect;
mod fault;
mod membership;
mod messages;
mod packets;
mod partition;
mod process;
mod target;
mod transfer;

use unanimo_core::mutants::{self, Mutant};

use self::fault::{HEALTHY_TIMEOUT, IdleFault};

pub use draw::draw;
pub(crate) use effect::EXPECTED_PANIC;
pub use effect::{FaultEffect, Response};
pub use fault::{Fault, InjectedFault, NemesisError};

/// All faults, except database faults.
pub fn all() -> Vec<Box<dyn Fault>> {
    let faults = [process_and_network_faults(), disk::all(), messages::all()];
    apply_idle_mutant(faults.into_iter().flatten().collect())
}

/// All faults of database servers, for runs in which a participant has one.
pub fn of_databases() -> Vec<Box<dyn Fault>> {
    apply_idle_mutant(database::all())
}

/// The faults for runs in which participants have no data folders: all but the disk faults. A process fault
/// affects only the first of a participant's two processes.
pub fn without_folders() -> Vec<Box<dyn Fault>> {
    let faults = [process_and_network_faults(), messages::all(), database::all()];
    apply_idle_mutant(faults.into_iter().flatten().collect())
}

fn apply_idle_mutant(faults: Vec<Box<dyn Fault>>) -> Vec<Box<dyn Fault>> {
    match mutants::is_on(Mutant::M30) {
        true => faults.into_iter().map(IdleFault::instead_of).collect(),
        false => faults,
    }
}

fn process_and_network_faults() -> Vec<Box<dyn Fault>> {
    let mut faults = process::signals();
    faults.push(Box::new(transfer::LeaderTransfer::new()));
    faults.push(Box::new(membership::Membership::new()));
    faults.extend(process::limits());
    faults.extend(clock::all());
    faults.extend(partition::all());
    faults.extend(packets::all());
    faults
}
