//! Invariants of the cluster's log, decisions and time.

pub(super) mod closing;
pub(super) mod final_no;
pub(super) mod identity;
pub(super) mod log;
pub(super) mod missing_votes;
pub(super) mod one_decision;
pub(super) mod presumed_abort;
pub(super) mod takeover;
pub(super) mod time;
pub(super) mod write_ahead_decision;
