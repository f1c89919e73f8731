//! The migrations and the check of the library's tables, on real servers.

#![allow(clippy::unwrap_used)]

mod faults;
mod migrations;
mod world;
