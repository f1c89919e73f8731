//! Tests on real PostgreSQL servers.
//!
//! The folder `all_drivers` also runs with sqlx. The other modules run only with `tokio-postgres`: they test
//! the library's own connections and its pools.

#![allow(clippy::unwrap_used, missing_docs)]

mod admin;
mod all_drivers;
mod answers;
mod begins;
mod bindings;
mod contention;
mod deferred_triggers;
mod documented;
mod driver;
mod duplicate_names;
mod failover;
mod fencing;
mod interactive_processes;
mod journal;
mod lockout;
mod logged_faults;
mod lost_answers;
mod lost_cluster;
mod mixed_versions;
#[path = "../../../suite/per_database/mod.rs"]
mod per_database;
mod pipelined_statements;
mod pooled_processes;
mod processes;
mod promises;
mod records;
mod reserving_processes;
mod round_trips;
mod settings;
mod silent_servers;
mod staging_copies;
mod sweeps;
mod unfit_servers;
mod why;

use all_drivers::*;
use suite::unknown_fields;
