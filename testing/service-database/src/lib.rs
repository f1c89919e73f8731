//! Internal: a service's database on PostgreSQL and on MariaDB, for the tests of messages, of their command
//! and of HTTP keys.
//!
//! Most of these tests run the same code on both servers. A [`World`](world::World) is one test's own
//! database on a server that the tests of a process share, and a [`Session`](session::Session) is a
//! connection to it, whichever the server is.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

pub mod servers;
pub mod session;
pub mod world;
