//! Checks of the server: at the connect, at the participant's start, after a failover, and periodically.

pub(crate) mod check;
pub(crate) mod failover;
pub(crate) mod start;
pub(crate) mod sweep;
