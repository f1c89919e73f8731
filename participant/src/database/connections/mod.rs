//! Logins and connection pools, independent of the driver.

pub(super) mod host_addresses;
pub(super) mod idle_connections;
pub(super) mod lockout;
pub(super) mod tls_errors;
pub(super) mod trust_cache;
