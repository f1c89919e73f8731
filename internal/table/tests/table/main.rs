//! Tests of the tables' public interface, on real file systems and with disks that fail.

// A test reports its failure by a panic.
#![allow(clippy::unwrap_used)]

mod checkpointer;
mod conformance;
mod directory;
mod fixture;
mod late_errors;
mod memory;
mod model;
mod power_loss;
mod recovery;
mod unreadable;
mod write_back;
