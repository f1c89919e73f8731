//! The values that messages and records consist of: ids, names, keys, hashes, operations and times.

pub(crate) mod hash;
pub(crate) mod id;
pub(crate) mod key;
pub(crate) mod members;
pub(crate) mod name;
pub(crate) mod output;
pub(crate) mod receipt;
pub(crate) mod request;
pub(crate) mod time;
