//! One suite for every database and driver, on real servers.

#![allow(clippy::unwrap_used, missing_docs)]

mod loans;
mod mistakes;
#[allow(dead_code, reason = "the tests of messages share this module")]
#[path = "../../../../messages/tests/messages/servers.rs"]
mod servers;
