//! The tools of a single test: waiting, a proxy, its log and metrics, certificates and folders.

#[cfg(feature = "authority")]
pub(crate) mod authority;
pub(crate) mod idle_client;
pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod program;
pub(crate) mod proxy;
pub(crate) mod waiting;
