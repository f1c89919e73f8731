//! Parsers and formatters that all crates share: addresses, operators' files, error chains and untrusted
//! text.

pub(crate) mod address;
pub(crate) mod error_chain;
pub(crate) mod files;
pub(crate) mod secrets;
pub(crate) mod untrusted;
