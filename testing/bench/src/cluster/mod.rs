//! The cluster under test: its processes, and funded accounts.

mod audit;
pub(crate) mod coordinator;
mod links;
pub(crate) mod testbed;
pub(crate) mod world;
