//! Tests with an in-memory, SQS-compatible server.

#![allow(clippy::unwrap_used, missing_docs)]

mod certificates;
mod client;
mod contract;
mod delivery;
mod failures;
mod keys;
mod losses;
mod server;
