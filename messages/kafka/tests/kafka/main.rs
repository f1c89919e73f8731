//! Tests on real Apache Kafka brokers.

#![allow(clippy::unwrap_used, missing_docs)]

mod admin;
mod contract;
mod delivery;
mod failures;
mod groups;
#[allow(dead_code, reason = "several crates share this module")]
#[path = "../../../tests/brokers/guarantees.rs"]
mod guarantees;
#[path = "../../../tests/brokers/log.rs"]
mod log;
mod losses;
#[allow(dead_code, reason = "several crates share this module")]
#[path = "../../../tests/brokers/orders.rs"]
mod orders;
#[allow(dead_code, reason = "several crates share this module")]
#[path = "../../../tests/brokers/outcomes.rs"]
mod outcomes;
#[path = "../../../tests/brokers/passwords.rs"]
mod passwords;
mod secrets;
mod server;
mod stored_offsets;
#[path = "../../../tests/brokers/suite.rs"]
mod suite;
#[path = "../../../tests/brokers/support.rs"]
mod support;
