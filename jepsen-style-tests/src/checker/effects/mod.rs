//! Checkers of the participants' data.

pub(super) mod append;
pub(super) mod conservation;
pub(super) mod exactly_once;
pub(super) mod late_messages;
pub(super) mod ledger;
