//! Tests of the bank as a resource manager, without a cluster.
#![allow(clippy::unwrap_used)]

mod accounts;
mod audit_locks;
mod promises;
mod testkit;
mod world;
