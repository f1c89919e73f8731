//! Snapshots of the decision table: their file format, the folder that holds them, sending and installing
//! them.

pub(super) mod file;
pub(super) mod install;
pub(super) mod store;
pub(super) mod stream;
pub(super) mod transfers;
