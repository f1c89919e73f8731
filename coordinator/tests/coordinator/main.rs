//! Black-box tests of coordinators: real nodes on loopback with scripted participants, and the `unanimo`
//! program.
#![allow(clippy::unwrap_used)]

// The test runner starts tests in the order of their names. The next two modules have the longest tests, so
// their names are chosen to sort first.
mod abandoned_connections;
mod admission;
mod another_language;
mod answers;
mod applied;
mod audit;
mod bad_input;
mod binary;
mod bootstrap;
mod certificates;
mod cluster;
mod cluster_status;
mod config;
mod copies;
mod deployment;
mod dev;
mod disk_space;
mod exchange;
mod fail_stop;
mod generations;
mod health;
mod http_api;
mod idempotency;
mod inquiry;
mod interactive;
mod large_values;
mod leader_change;
mod membership;
mod metrics;
mod mutants;
mod node_process;
mod page;
mod page_over_tls;
mod page_under_faults;
mod participant_health;
mod paused_leader;
mod process;
mod recovery;
mod reflection;
mod registrations;
mod retention;
mod revoked_nodes;
mod roles;
mod secrets;
mod settings;
mod shared_journal;
mod tls;
mod traces;
mod transactions;
mod unreachable_members;
mod votes;
