//! Tests on a real RabbitMQ server.

#![allow(clippy::unwrap_used, missing_docs)]

mod handover;
mod interruptions;
mod messages;
#[path = "../../../tests/brokers/passwords.rs"]
mod passwords;
mod proxy;
mod queues;
mod quick_start;
mod refusals;
mod server;
#[path = "../../../tests/brokers/support.rs"]
mod support;
mod tls;
