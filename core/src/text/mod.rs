//! Parsing and formatting of text: addresses, paths, secrets, PEM files, error chains, abbreviations, and
//! output to a terminal.

pub(crate) mod abbreviation;
pub(crate) mod address;
pub(crate) mod error_chain;
pub(crate) mod path;
pub(crate) mod pem;
pub(crate) mod secret;
pub(crate) mod terminal;
