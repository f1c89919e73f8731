//! The tools of a single test: waiting, a proxy, its log and metrics, certificates, failing disks, and more.

#[cfg(feature = "sql")]
pub(crate) mod absent_standby;
#[cfg(feature = "authority")]
pub(crate) mod authority;
#[cfg(feature = "browser")]
pub(crate) mod chromium;
#[cfg(feature = "collector")]
pub(crate) mod collector;
pub(crate) mod disks;
pub(crate) mod idle_client;
pub(crate) mod log;
pub(crate) mod metrics;
#[cfg(feature = "sql")]
pub mod mistakes;
pub(crate) mod program;
pub(crate) mod proxy;
pub(crate) mod waiting;
