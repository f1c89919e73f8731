//! Requests that start or end transactions: those of clients, with or without an idempotency key, and the inquiries of participants.

mod client_requests;
mod idempotency_keys;
mod inquiries;
