//! The values that messages and records consist of, besides the ids, keys and times of `unanimo-values`.

pub(crate) mod hash;
pub(crate) mod members;
pub(crate) mod output;
pub(crate) mod receipt;
pub(crate) mod request;
