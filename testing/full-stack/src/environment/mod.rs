//! The simulated environment: clocks, disks and network, with their faults.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod failure;
pub(crate) mod links;
pub(crate) mod network;
pub(crate) mod process_clock;
