//! Checks of the server. A Yes is only as durable as the server that stores it, and a server can change under
//! a running service.
//!
//! [`check`] runs on connecting, and refuses settings that could lose commits. When the participant starts,
//! [`start`] checks that the server supports the chosen kind of promises, and [`bindings`] that this is the
//! data folder's database. Later [`failover`] detects a promoted standby that lacks a commit, and [`sweep`]
//! periodically compares the promises in memory with those at the server.

pub(crate) mod bindings;
pub(crate) mod check;
pub(crate) mod failover;
pub(crate) mod other_schemas;
pub(crate) mod start;
pub(crate) mod sweep;
