//! The sections of the configuration file. Each module has the keys, defaults and checks of one section, and reads no other section.

pub(super) mod limits;
pub(super) mod raft;
pub(super) mod retention;
pub(super) mod roles;
pub(super) mod tls;
