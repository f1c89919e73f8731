//! Parsers and formatters that all crates share: addresses, operators' files, error chains and untrusted
//! text. They are no part of the protocol, and are here because every crate depends on this one.

pub(crate) mod address;
pub(crate) mod error_chain;
pub(crate) mod files;
pub(crate) mod secrets;
pub(crate) mod untrusted;
