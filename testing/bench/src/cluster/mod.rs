//! The cluster under test: its processes, their status, and funded accounts.

pub(crate) mod coordinator;
pub(crate) mod observer;
pub(crate) mod testbed;
pub(crate) mod world;
