//! Tests on real Redis servers.

#![allow(clippy::unwrap_used, missing_docs)]

mod contract;
mod delivery;
mod failures;
#[path = "../../../tests/brokers/guarantees.rs"]
mod guarantees;
#[path = "../../../tests/brokers/log.rs"]
mod log;
mod losses;
#[path = "../../../tests/brokers/orders.rs"]
mod orders;
#[path = "../../../tests/brokers/outcomes.rs"]
mod outcomes;
#[path = "../../../tests/brokers/passwords.rs"]
mod passwords;
mod secrets;
mod server;
mod stalls;
#[path = "../../../tests/brokers/standby.rs"]
mod standby;
#[path = "../../../tests/brokers/suite.rs"]
mod suite;
#[path = "../../../tests/brokers/support.rs"]
mod support;
