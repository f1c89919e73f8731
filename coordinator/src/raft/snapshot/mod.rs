//! Snapshots of the decision table: their file format, the folder that holds them, sending and installing
//! them.
//!
//! A snapshot replaces the log entries before it. It is one [`mod@file`], which the [`store`] makes visible
//! atomically. The leader [`stream`]s it to a follower that needs purged entries, and the follower
//! [`install`]s it in place of its table. The [`schedule`] says when the next one is due.

pub(super) mod file;
pub(super) mod install;
pub(super) mod schedule;
pub(super) mod store;
pub(super) mod stream;
pub(super) mod transfers;
