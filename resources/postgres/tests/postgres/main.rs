//! Tests on real PostgreSQL servers.
//!
//! The first modules run with every driver: they test how the library handles connections, statements,
//! failures, interruptions and open transactions of the service's driver. The other modules run only with
//! `tokio-postgres`: they test the library's own connections and its pools.

#![allow(clippy::unwrap_used, missing_docs)]

// These modules run with every driver. The test harness starts tests in alphabetical order, so the module
// with the slowest tests is named to sort first.
mod all_rules;
mod client_certificates;
mod cluster;
mod guards;
mod holds;
mod interactive;
mod interruptions;
mod like_psql;
mod logins;
mod pooler;
mod reservations;
mod session_state;
mod stray_commits;
#[path = "../../../suite/mod.rs"]
mod suite;
mod tls;
mod unknown_fields;
mod unused_records;

// These modules run only with `tokio-postgres`, except that `cancelled_waits` also runs with sqlx 0.9.
mod all_rules_reserving;
mod begins;
mod bindings;
mod cancelled_waits;
mod connection_limit;
mod crashes;
mod deferred_triggers;
mod documented;
mod duplicate_names;
mod failover;
mod fencing;
mod hot_rows;
mod interactive_processes;
mod journal;
mod lockout;
#[path = "../../../../messages/tests/brokers/log.rs"]
mod log;
mod logged_faults;
mod lost_answers;
mod lost_cluster;
mod migrations;
mod mixed_versions;
mod overload;
mod pipelined_statements;
mod pooled_processes;
mod processes;
mod promise_rules;
mod promises;
mod reader;
mod reads_after_commit;
mod records;
mod reserving_processes;
mod settings;
mod silent_servers;
mod staging_copies;
mod sweeps;
mod why;

mod absent_standby;
mod binding_rules;
mod dialect;
mod driver;
mod silent_proxy;
mod support;
