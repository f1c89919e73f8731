//! The tests of `unanimo-postgres` that depend on the driver, with operations that use sqlx 0.9.

#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../../postgres/tests/postgres/all_drivers/mod.rs"]
mod all_drivers;
mod both_versions;
mod environment;
mod standby_barrier;

use all_drivers::*;
use both_versions::driver;
use unanimo_postgres_sqlx as adapter;
