//! The sections of the configuration file, and its TLS keys. Each module has its own defaults and checks, and
//! reads no other section.

pub(super) mod limits;
pub(super) mod raft;
pub(super) mod retention;
pub(super) mod roles;
pub(super) mod tls;
