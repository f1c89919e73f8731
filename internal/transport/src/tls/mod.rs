//! Mutual TLS: credentials from a folder that is watched for changes, and connections in both directions.
//!
//! Both ends of a connection present a certificate of an authority that the other end trusts, with a role in
//! the same cluster. Sessions are never resumed, because a resumed one is not checked against the current
//! authorities.

mod admission;
mod config;
mod connector;
mod credentials;
mod files;
mod handshake;
mod socket;
mod tls_servers;
mod verifier;

pub use connector::{PlainText, TlsConnector};
pub use credentials::Credentials;
pub use files::CredentialsError;
pub use handshake::certificate_refused;
pub(super) use handshake::{HandshakeError, accept};
pub use socket::Socket;
