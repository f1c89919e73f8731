//! Invariants of the answers that initiators get.

pub(super) mod definite;
pub(super) mod idempotent;
pub(super) mod known_participants;
