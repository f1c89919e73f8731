//! Tests with an in-memory, SQS-compatible server.

#![allow(clippy::unwrap_used, missing_docs)]

mod certificates;
mod client;
mod delivery;
mod failures;
mod keys;
#[path = "../../../tests/brokers/network.rs"]
mod network;
#[path = "../../../tests/brokers/outcomes.rs"]
mod outcomes;
#[path = "../../../tests/brokers/passwords.rs"]
mod passwords;
// Only some of these tests apply, because the others expect a single reading process, and the processes of a service share an SQS queue.
#[allow(dead_code)]
#[path = "../../../tests/brokers/guarantees.rs"]
mod guarantees;
mod server;
#[path = "../../../tests/brokers/support.rs"]
mod support;
#[path = "../../../tests/brokers/tls.rs"]
mod tls;
