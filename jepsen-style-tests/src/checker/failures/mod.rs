//! Checkers of how processes and their storage respond to faults.

pub(super) mod corruption;
pub(super) mod fail_stop;
pub(super) mod fencing;
pub(super) mod lost_promises;
pub(super) mod panics;
pub(super) mod promises;
pub(super) mod raft_log;
