//! Invariants of the cluster's log, decisions and time.

pub(super) mod decisions;
pub(super) mod identity;
pub(super) mod log;
pub(super) mod missing_votes;
pub(super) mod retention;
pub(super) mod takeover;
