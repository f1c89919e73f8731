//! Tests on real Apache Kafka brokers.

#![allow(clippy::unwrap_used, missing_docs)]

mod admin;
mod contract;
mod delivery;
mod failures;
mod groups;
mod losses;
mod secrets;
mod server;
mod starts;
mod stored_offsets;
