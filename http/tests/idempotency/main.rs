//! Tests of the idempotency layer on real PostgreSQL and MariaDB servers.

#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../../resources/postgres/tests/postgres/absent_standby.rs"]
mod absent_standby;
mod bounds;
mod client;
mod failures;
mod guarantees;
mod interruptions;
mod kills;
mod loans;
mod logged_failures;
#[allow(dead_code, reason = "a handler logs its own errors")]
#[path = "../../../resources/sql/tests/sql/mistakes.rs"]
mod mistakes;
mod outages;
mod own_driver;
mod pools;
mod repetitions;
mod retries;
mod shop;
