//! Tests on real NATS servers.

#![allow(clippy::unwrap_used, missing_docs)]

mod bad_headers;
mod contract;
mod delivery;
mod failures;
mod handover;
mod losses;
mod restarts;
mod secrets;
mod server;
