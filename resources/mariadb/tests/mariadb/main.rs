//! Tests on real servers: MariaDB, or MySQL if its `mysqld` comes first in `PATH`. Tests of what only MariaDB
//! has start MariaDB in either case.

#![allow(clippy::unwrap_used, missing_docs)]

mod admin;
// Tests start in alphabetical order, so the suite, which has the slowest, is named to sort first.
#[path = "../../../suite/mod.rs"]
mod all_databases;
mod bindings;
mod client_certificates;
mod cluster;
mod connection_limit;
mod crashes;
mod dialect;
mod dropped_statements;
mod fencing;
mod holds;
mod lockout;
#[path = "../../../suite/per_database/mod.rs"]
mod per_database;
mod processes;
mod reservations;
mod reserving_processes;
mod session_state;
mod settings;
mod stray_commits;
mod support;
mod sweeps;
mod tls;
mod traps;
mod xa;

use all_databases as suite;
