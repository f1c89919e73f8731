//! Checkers of progress, during faults and after them.

pub(super) mod availability;
pub(super) mod in_doubt;
pub(super) mod non_triviality;
