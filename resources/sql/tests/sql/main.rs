//! One suite for every database and driver, on real servers.

#![allow(clippy::unwrap_used, missing_docs)]

mod loans;
