//! Tests of connections, streams and TLS.

// A test reports its failure by a panic.
#![allow(clippy::unwrap_used)]

mod closing_connections;
mod exchange;
mod serving;
mod tls;
