//! Tests with Google's in-memory fake of Pub/Sub.

#![allow(clippy::unwrap_used, missing_docs)]

mod admin;
mod certificates;
mod contract;
mod deadlines;
mod delivery;
mod losses;
mod server;
