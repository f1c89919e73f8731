//! Tests with a broker that speaks Kafka's protocol. It keeps its records in memory, so the tests cut its connections instead of killing
//! it.
//!
//! The first run installs the broker into the target folder. The broker does not support passwords, so the password tests use the test
//! broker of the client library.

#![allow(clippy::unwrap_used, missing_docs)]

mod delivery;
mod failures;
#[path = "../../../tests/brokers/log.rs"]
mod log;
mod network;
#[path = "../../../tests/brokers/outcomes.rs"]
mod outcomes;
#[path = "../../../tests/brokers/passwords.rs"]
mod passwords;
// Only some of these tests apply, because the others expect that a single process reads a topic, and Kafka distributes partitions among
// processes.
#[allow(dead_code)]
#[path = "../../../tests/brokers/guarantees.rs"]
mod guarantees;
mod resuming;
mod secrets;
mod server;
mod stored_offsets;
#[path = "../../../tests/brokers/support.rs"]
mod support;
#[path = "../../../tests/brokers/tls.rs"]
mod tls;
