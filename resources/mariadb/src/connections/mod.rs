//! Connections to the server: pools, open SQL transactions, and the classification of errors.

pub(crate) mod closing;
pub(crate) mod failure;
pub(crate) mod kill;
pub(crate) mod pool;
pub(crate) mod session;
