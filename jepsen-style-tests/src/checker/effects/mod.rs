//! Checkers of the participants' data: each commit was applied once, nothing else was applied, and the result
//! is that of some serial order.

pub(super) mod append;
pub(super) mod conservation;
pub(super) mod exactly_once;
pub(super) mod late_messages;
pub(super) mod ledger;
