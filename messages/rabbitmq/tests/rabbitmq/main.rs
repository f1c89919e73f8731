//! Tests on a real RabbitMQ server.

#![allow(clippy::unwrap_used, missing_docs)]

mod contract;
#[path = "../../../tests/brokers/guarantees.rs"]
mod guarantees;
mod handover;
mod interruptions;
mod messages;
#[allow(dead_code)]
#[path = "../../../tests/brokers/outcomes.rs"]
mod outcomes;
#[path = "../../../tests/brokers/passwords.rs"]
mod passwords;
mod proxy;
mod queues;
mod quick_start;
mod refusals;
mod server;
#[path = "../../../tests/brokers/suite.rs"]
mod suite;
#[path = "../../../tests/brokers/support.rs"]
mod support;
mod tls;
