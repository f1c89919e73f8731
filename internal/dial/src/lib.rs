//! Host names and certificates, for connections to nodes and to databases.
//!
//! This crate is internal: its interface may change in any release. It exists so that a service that only
//! talks to its database shares this code with the gRPC transport without compiling that transport.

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
