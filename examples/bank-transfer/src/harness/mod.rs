//! The processes of a run: starts them, observes them, and injects faults.

pub mod alerts;
pub(crate) mod certificates;
pub mod cluster;
pub mod faults;
pub mod observer;
pub mod schedule;
pub mod tls_change;
