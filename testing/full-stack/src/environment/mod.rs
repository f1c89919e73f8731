//! The simulated environment: clocks, disks and network, with their faults.
//!
//! A run is repeatable only if nothing in it depends on the real machine. The shipped code takes its clock,
//! its disk and its connections as parameters, and gets them from `clock`, `disk` and `network`. For what it
//! and its libraries ask the operating system, `process_clock`, `process_random` and `disk_space` each replace
//! a function of the C library; only they have unsafe code. `failure` and `links` inject the faults of disks
//! and of the network.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod disk_space;
pub(crate) mod failure;
pub(crate) mod links;
pub(crate) mod network;
pub(crate) mod process_clock;
pub(crate) mod process_random;
