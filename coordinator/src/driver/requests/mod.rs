//! Requests that start or end transactions: client requests, with or without an idempotency key, and
//! participants' inquiries.

mod applied;
mod client_requests;
mod idempotency_keys;
mod inquiries;
mod lock_waits;

pub(crate) use client_requests::Timing;
pub(crate) use idempotency_keys::DecidedAttempt;
pub(super) use lock_waits::LockWaits;
