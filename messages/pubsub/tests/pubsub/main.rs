//! Tests with Google's in-memory fake of Pub/Sub.

#![allow(clippy::unwrap_used, missing_docs)]

mod certificates;
mod contract;
mod deadlines;
mod delivery;
#[path = "../../../tests/brokers/guarantees.rs"]
mod guarantees;
#[path = "../../../tests/brokers/log.rs"]
mod log;
mod losses;
#[path = "../../../tests/brokers/network.rs"]
mod network;
#[path = "../../../tests/brokers/orders.rs"]
mod orders;
#[allow(dead_code)]
#[path = "../../../tests/brokers/outcomes.rs"]
mod outcomes;
#[path = "../../../tests/brokers/passwords.rs"]
mod passwords;
mod server;
#[path = "../../../tests/brokers/suite.rs"]
mod suite;
#[path = "../../../tests/brokers/support.rs"]
mod support;
#[path = "../../../tests/brokers/tls.rs"]
mod tls;
