//! The tower layers of every server: they identify a request's caller, bound its arrival, and enforce its
//! deadline.

pub(super) mod arrival;
pub(super) mod deadline;
pub(super) mod peer;
mod unfinished_message;
