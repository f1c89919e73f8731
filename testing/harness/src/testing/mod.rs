//! The tools of a single test: waiting, a proxy, its log and metrics, certificates, folders and a browser.

#[cfg(feature = "authority")]
pub(crate) mod authority;
#[cfg(feature = "browser")]
pub(crate) mod chromium;
pub(crate) mod idle_client;
pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod program;
pub(crate) mod proxy;
pub(crate) mod waiting;
