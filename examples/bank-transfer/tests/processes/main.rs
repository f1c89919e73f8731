//! End-to-end tests, with real processes and databases.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

#[path = "../../../../coordinator/tests/coordinator/disk_faults/mod.rs"]
mod disk_faults;
mod end_to_end;
mod fail_stop;
mod formats;
mod lost_cluster;
mod monitoring;
mod on_databases;
mod program;
mod repeated_kills;
mod restored_cluster;
mod rolling_restart;
mod shared_journals;
mod tls_changes;
