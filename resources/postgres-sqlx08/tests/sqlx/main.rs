//! The tests of `unanimo-postgres` that depend on the driver, with operations that use sqlx.

#![allow(clippy::unwrap_used, missing_docs)]

use unanimo_postgres_sqlx08 as adapter;

#[path = "../../../postgres/tests/postgres/absent_standby.rs"]
mod absent_standby;
// The test harness starts tests in alphabetical order, so the module with the slowest tests is named to sort
// first.
#[path = "../../../postgres/tests/postgres/all_rules.rs"]
mod all_rules;
#[path = "../../../postgres/tests/postgres/cancelled_waits.rs"]
mod cancelled_waits;
#[path = "../../../postgres/tests/postgres/client_certificates.rs"]
mod client_certificates;
#[path = "../../../postgres/tests/postgres/cluster.rs"]
mod cluster;
#[path = "../../../postgres/tests/postgres/connection_limit.rs"]
mod connection_limit;
#[path = "../../../postgres-sqlx/tests/sqlx/copy.rs"]
mod copy;
#[path = "../../../postgres/tests/postgres/dialect.rs"]
mod dialect;
#[path = "../../../postgres-sqlx/tests/sqlx/driver.rs"]
mod driver;
#[path = "../../../postgres/tests/postgres/guards.rs"]
mod guards;
#[path = "../../../postgres/tests/postgres/holds.rs"]
mod holds;
#[path = "../../../postgres/tests/postgres/interactive.rs"]
mod interactive;
#[path = "../../../postgres/tests/postgres/interruptions.rs"]
mod interruptions;
#[path = "../../../postgres/tests/postgres/like_psql.rs"]
mod like_psql;
#[path = "../../../postgres/tests/postgres/logins.rs"]
mod logins;
#[path = "../../../postgres/tests/postgres/migrations.rs"]
mod migrations;
#[path = "../../../postgres/tests/postgres/pooler.rs"]
mod pooler;
#[path = "../../../postgres/tests/postgres/reservations.rs"]
mod reservations;
#[path = "../../../postgres-sqlx/tests/sqlx/savepoints.rs"]
mod savepoints;
#[path = "../../../postgres/tests/postgres/session_state.rs"]
mod session_state;
#[path = "../../../postgres/tests/postgres/stray_commits.rs"]
mod stray_commits;
#[path = "../../../suite/mod.rs"]
mod suite;
#[path = "../../../postgres/tests/postgres/support.rs"]
mod support;
#[path = "../../../postgres/tests/postgres/tls.rs"]
mod tls;
#[path = "../../../postgres/tests/postgres/unknown_fields.rs"]
mod unknown_fields;
#[path = "../../../postgres/tests/postgres/unused_records.rs"]
mod unused_records;
