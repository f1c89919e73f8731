//! Black-box tests of the participant: they send messages, and check its calls of the resource manager and
//! its records on simulated disks.
#![allow(clippy::unwrap_used)]

#[allow(dead_code)]
#[path = "../../../internal/transport/tests/transport/authority.rs"]
mod authority;
mod binding;
mod crash;
mod ended;
mod failures;
mod forgetting;
#[path = "../../../coordinator/tests/coordinator/idle_client.rs"]
mod idle_client;
mod inquiry;
mod interactive;
mod join;
#[path = "../../../coordinator/tests/coordinator/load_balancer.rs"]
mod load_balancer;
mod log_limits;
mod messages;
mod metrics;
mod notices;
mod recovery;
mod repeated_calls;
mod serving;
mod shared_journal;
mod start;
mod stopping;
mod stuck;
mod support;
mod syncing;
mod tls;
mod vote;
