//! Internal to Unanimo: host names and certificates, for connections to nodes and to databases.
//!
//! Before any connection, a process resolves a name ([`resolve_host`]), tries the host's addresses in turn
//! ([`HostAddresses`]), and loads certificates ([`pem`], [`TrustCache`], [`ClientCertificate`]). When TLS
//! fails, it tells the operator why, in words ([`explain_certificate_error`]).
//!
//! The gRPC transport and the SQL layer both need these steps. They are in a crate of their own so that a
//! service that only talks to its database does not compile that transport.

mod client_certificate;
pub mod explanation;
mod host_addresses;
pub mod pem;
mod resolver;
mod tls_errors;
mod trust_cache;

pub use client_certificate::{ClientCertificate, ClientCertificateError, KeyPair};
pub use host_addresses::HostAddresses;
pub use resolver::{cache_addresses, resolve_host};
pub use tls_errors::explain_certificate_error;
pub use trust_cache::TrustCache;
