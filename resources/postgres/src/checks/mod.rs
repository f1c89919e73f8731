//! Checks of the server: on connecting, at the participant's start, after a failover, and periodically.

pub(crate) mod bindings;
pub(crate) mod check;
pub(crate) mod failover;
pub(crate) mod other_schemas;
pub(crate) mod start;
pub(crate) mod sweep;
