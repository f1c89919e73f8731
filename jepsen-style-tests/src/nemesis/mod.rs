//! The faults. *Nemesis* is Jepsen's word for the part of a test that injects them.
//!
//! A run injects one [`Fault`] at a time, while clients keep working. The fault begins on a healthy cluster,
//! lasts for a random time, and then removes its cause and waits for the cluster to recover.
//!
//! An injection can fail silently: a partition may drop no packet, or a disk error may hit no write. The run
//! would then pass although it has tested nothing. So each fault ends by returning a [`FaultEffect`], the
//! evidence that it happened, and a run is not valid if a planned fault left none.
//!
//! To add a fault, implement [`Fault`] and list it in [`all`]. Its name matters, because the
//! [checkers](crate::checker) derive from it what they have to excuse.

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

/// The faults that do not apply to runs with agents, each with the reason.
pub const NOT_WITH_AGENTS: [(&str, &str); 2] = [
    ("old-copy-participant", "an agent has no disk"),
    ("wiped-participant", "an agent has no disk"),
];

/// The faults that only runs with agents have.
pub fn of_agents() -> Vec<Box<dyn Fault>> {
    apply_idle_mutant(process::of_agents())
}

/// The faults for runs with agents. Disk faults affect only the nodes.
pub fn with_agents() -> Vec<Box<dyn Fault>> {
    let faults = [all(), of_databases(), of_agents()].into_iter().flatten();
    let applies = |name| NOT_WITH_AGENTS.iter().all(|(excluded, _)| *excluded != name);
    faults.filter(|fault| applies(fault.name())).collect()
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
