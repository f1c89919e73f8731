//! Checkers of decisions, and of the answers that clients received.

pub(super) mod agreement;
pub(super) mod answers;
pub(super) mod durability;
pub(super) mod honest_unknowns;
pub(super) mod keys;
pub(super) mod register;
pub(super) mod validity;
