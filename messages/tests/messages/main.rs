//! Tests on real PostgreSQL and MariaDB servers. MySQL takes the place of MariaDB if its `mysqld` comes first
//! in `PATH`.

#![allow(clippy::unwrap_used, missing_docs)]

mod formats;
mod inbox;
mod outbox;
