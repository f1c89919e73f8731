//! Tests on real Redis servers.

#![allow(clippy::unwrap_used, missing_docs)]

mod delivery;
mod failures;
#[path = "../../../tests/brokers/log.rs"]
mod log;
#[path = "../../../tests/brokers/outcomes.rs"]
mod outcomes;
#[path = "../../../tests/brokers/passwords.rs"]
mod passwords;
#[path = "../../../tests/brokers/promises.rs"]
mod promises;
mod restarts;
mod secrets;
mod server;
mod stalls;
#[path = "../../../tests/brokers/support.rs"]
mod support;
