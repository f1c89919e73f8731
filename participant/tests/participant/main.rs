//! Black-box tests of the participant: they send messages, and check its calls of the resource manager and
//! its records on simulated disks.
#![allow(clippy::unwrap_used)]

mod binding;
mod crash;
mod ended;
mod failures;
mod forgetting;
mod inquiry;
mod interactive;
mod join;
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
