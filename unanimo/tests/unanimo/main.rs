//! Tests of the crate as a service uses it: against real nodes, participants and databases.
#![allow(clippy::unwrap_used)]

mod certificates;
mod counter;
mod postgres;
mod spawn;
mod test_cluster;
