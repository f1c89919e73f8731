//! The audit after a run: collects the evidence, and finds violations in it.

pub mod audit;
pub(crate) mod audit_evidence;
pub(crate) mod evidence;
pub(crate) mod in_doubt;
pub(crate) mod sums;
pub(crate) mod violation;
