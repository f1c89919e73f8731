//! Connections to the server: their pools, and the classification of errors.

pub(crate) mod cache_expiry;
pub(crate) mod failure;
pub(crate) mod pool;
pub(crate) mod statements;
