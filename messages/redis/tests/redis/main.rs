//! Tests on real Redis servers.

#![allow(clippy::unwrap_used, missing_docs)]

mod contract;
mod delivery;
mod failures;
mod losses;
mod secrets;
mod server;
mod stalls;
