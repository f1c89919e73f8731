//! Tests of the idempotency layer on real PostgreSQL and MariaDB servers.

#![allow(clippy::unwrap_used, missing_docs)]

mod bounds;
mod client;
mod failures;
mod guarantees;
mod interruptions;
mod kills;
mod loans;
mod logged_failures;
mod outages;
mod own_driver;
mod pools;
mod repetitions;
mod retries;
mod shop;
