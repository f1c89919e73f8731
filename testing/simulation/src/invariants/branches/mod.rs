//! Invariants of the branches at the participants, and of their effects.

pub(super) mod atomicity;
pub(super) mod conservation;
pub(super) mod exactly_once;
pub(super) mod promise;
pub(super) mod tombstone;
