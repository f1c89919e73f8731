//! The tests that run with every PostgreSQL driver: how the library handles the connections, statements,
//! failures, interruptions and open transactions of the service's driver.
//!
//! The test programs of `unanimo-postgres` and of both adapters for sqlx include this file, and import its
//! modules into their root with `use all_drivers::*`. Each program supplies a module `driver`, with its
//! connection type and the tests' SQL in that driver's style.

// Tests start in alphabetical order, so this folder, which has the slowest, is named to sort first.
pub(crate) mod cancelled_waits;
pub(crate) mod client_certificates;
pub(crate) mod cluster;
pub(crate) mod connection_limit;
pub(crate) mod dialect;
pub(crate) mod guards;
pub(crate) mod holds;
pub(crate) mod interruptions;
pub(crate) mod like_psql;
pub(crate) mod logins;
pub(crate) mod migrations;
pub(crate) mod pooler;
pub(crate) mod reservations;
pub(crate) mod session_state;
pub(crate) mod stray_commits;
#[path = "../../../../suite/mod.rs"]
pub(crate) mod suite;
pub(crate) mod support;
pub(crate) mod tls;
pub(crate) mod unused_records;
