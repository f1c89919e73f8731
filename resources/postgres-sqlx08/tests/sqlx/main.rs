//! The tests of `unanimo-postgres` that depend on the driver, with operations that use sqlx 0.8.

#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../../postgres/tests/postgres/all_drivers/mod.rs"]
mod all_drivers;
#[path = "../../../postgres-sqlx/tests/sqlx/both_versions/mod.rs"]
mod both_versions;

use all_drivers::*;
use both_versions::driver;
use unanimo_postgres_sqlx08 as adapter;
