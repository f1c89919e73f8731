//! Tests of messages, records, streams and transport.

// A test reports its failure by a panic.
#![allow(clippy::unwrap_used)]

mod authority;
mod calls;
mod closing_connections;
mod exchange;
mod round_trips;
mod serving;
mod tls;
