//! The cluster under test: its processes, their status, and funded accounts.

mod audit;
pub(crate) mod coordinator;
mod links;
pub(crate) mod observer;
pub(crate) mod testbed;
pub(crate) mod world;
