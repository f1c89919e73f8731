//! Tests on a real RabbitMQ server.

#![allow(clippy::unwrap_used, missing_docs)]

mod contract;
mod handover;
mod interruptions;
mod messages;
mod queues;
mod quick_start;
mod refusals;
mod server;
mod tls;
