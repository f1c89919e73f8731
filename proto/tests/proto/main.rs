//! Tests of messages and records.

// A test reports its failure by a panic.
#![allow(clippy::unwrap_used)]

mod calls;
mod round_trips;
mod tickets;
