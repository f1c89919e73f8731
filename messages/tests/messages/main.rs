//! Tests on real PostgreSQL and MariaDB servers. MySQL takes the place of MariaDB if its `mysqld` comes first
//! in `PATH`.

#![allow(clippy::unwrap_used, missing_docs)]

#[path = "../../../resources/postgres/tests/postgres/absent_standby.rs"]
mod absent_standby;
#[allow(dead_code)]
#[path = "../../../coordinator/tests/coordinator/collector.rs"]
mod collector;
mod formats;
mod inbox;
mod outbox;
