//! Tests without a cluster: the audit, the CSV reader, and a bank's server.
#![allow(clippy::unwrap_used)]

mod audit;
mod audit_of_promises;
mod evidence;
mod input;
mod service;
