//! Tests of the journal's public interface. Most use simulated disks; some run the journal's threads on a
//! real disk.

// A test reports its failure by a panic.
#![allow(clippy::unwrap_used)]

mod append;
mod crash;
mod damage;
mod driver;
mod failure;
mod inspect;
mod model;
mod real_disk;
mod replay_hint;
mod segments;
