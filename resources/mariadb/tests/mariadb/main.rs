//! Tests on real servers: MariaDB, or MySQL if its `mysqld` comes first in `PATH`. Tests of what only MariaDB
//! has start MariaDB in either case.

#![allow(clippy::unwrap_used, missing_docs)]

// The test harness starts tests in alphabetical order, so the module with the slowest tests is named to sort
// first.
mod all_rules;
mod answering;
mod bindings;
mod client_certificates;
mod cluster;
mod connection_limit;
mod crashes;
mod dialect;
mod dropped_statements;
mod fencing;
mod holds;
mod interactive;
mod journal;
mod lockout;
mod logged_faults;
#[path = "../../../suite/per_database/mod.rs"]
mod per_database;
mod processes;
mod reads_after_commit;
mod reservations;
mod reserving_processes;
mod session_state;
mod settings;
mod stray_commits;
#[path = "../../../suite/mod.rs"]
mod suite;
mod support;
mod sweeps;
mod tls;
mod traps;
mod unknown_fields;
mod xa;
