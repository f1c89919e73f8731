//! Interactive transactions as a user runs them: a real node, and services that call each other over gRPC and
//! HTTP. The body of each call is a plan, which tells its handler what to join and whom to call.
#![allow(clippy::unwrap_used)]

mod chains;
mod keys;
mod proxy;
mod refusals;
mod service;
mod world;
