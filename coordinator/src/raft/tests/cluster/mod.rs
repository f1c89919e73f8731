//! Whole replicas, over real sockets and disks unless a test needs a failure.

mod backups;
mod faulty_service;
mod large_values;
mod membership;
pub(super) mod node;
mod partitions;
mod refusals;
mod registrations;
mod replication;
pub(super) mod single_node;
mod stale_copy;
mod transfer;
mod upgrade;
