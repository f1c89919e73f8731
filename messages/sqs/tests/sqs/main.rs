//! Tests with an in-memory, SQS-compatible server.

#![allow(clippy::unwrap_used, missing_docs)]

mod certificates;
mod client;
mod contract;
mod delivery;
mod failures;
#[path = "../../../tests/brokers/guarantees.rs"]
mod guarantees;
mod keys;
mod losses;
#[path = "../../../tests/brokers/network.rs"]
mod network;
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
