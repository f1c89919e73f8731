//! Internal to Unanimo: the connections between its processes.
//!
//! Clients, participants and coordinator nodes talk gRPC, and all need the same things around it. This crate
//! has them once. It knows who is at the other end of a connection, and nothing of what a call does: the
//! messages are in `unanimo-proto`, and the rules in `unanimo-core`. Users get the few types that they need,
//! such as [`Credentials`], from `unanimo-client` and `unanimo-participant`.
//!
//! # Calling
//!
//! A process gets its channels from a [`Connector`]: a [`TcpConnector`] for plain text, a [`TlsConnector`]
//! for mutual TLS, or a simulation's own. Plain text beyond loopback is refused unless it was asked for by
//! name.
//!
//! ```
//! use unanimo_transport::TcpConnector;
//!
//! let connector = TcpConnector::shared();
//! assert!(connector.check("127.0.0.1:7101").is_ok());
//! assert!(connector.check("192.0.2.1:7101").is_err());
//! ```
//!
//! A broken network path can leave a dead HTTP/2 connection, to which a channel would keep sending calls. So
//! every call has a deadline, both ends ping ([`Keepalive`]), and a channel reconnects once a missed ping has
//! closed its connection. Participants are not pinged, because some gRPC servers close connections that ping;
//! a coordinator probes a participant that has not answered a call. After a failed call, [`never_processed`]
//! says whether it is certain to have had no effect.
//!
//! Under load, a unary call costs more than the transaction that it carries. So the frequent calls share one
//! stream for each peer, which [`exchange`] implements.
//!
//! # Serving
//!
//! A server takes its connections from an [`Acceptor`], and its settings from [`Keepalive::server`]. Together
//! they bound what a peer can occupy (R14): connections, streams, and requests that never finish arriving. A
//! handler finds its caller ([`Peer`]) and the caller's [`Deadline`] in the request's extensions.
//!
//! # Identity
//!
//! With TLS both ends present a [`certificate`] that names a role in the cluster. [`Credentials`] are the
//! certificates of this process, which it reloads when their files change. An open connection closes when its
//! peer's certificate expires or is [revoked](revocations). The services decide what a role may do, by the
//! policy in `unanimo_core::access`.
//!
//! The wall [`Clock`] is here, too. Like the connector, it is a part of the outside world that a simulation
//! replaces.
//!
//! # Features
//!
//! - `tls` compiles ring's cryptography. Without it, a program that uses TLS installs a rustls provider.
//! - `reflection` adds gRPC reflection, which only servers need.

pub mod certificate;
pub mod exchange;
pub mod revocations;

mod clock;
mod connector;
mod failed_call;
mod server;
mod settings;
mod tls;

pub use clock::{Clock, SystemClock};
pub use connector::{BadAddress, Connector, PlainTextRefused, TcpConnector};
pub use failed_call::{ConnectionAge, is_misdirected, never_processed, never_sent, not_sent};
pub use server::arrival::{ArrivalLayer, ArrivalService};
pub use server::connection::Connection;
pub use server::connection_slots::refused_connections;
pub use server::deadline::{Deadline, DeadlineLayer, DeadlineService};
pub use server::peer::{Peer, PeerLayer, PeerService};
#[cfg(feature = "reflection")]
pub use server::reflection::with_reflection;
pub use server::{Acceptor, descriptor_limit, raise_descriptor_limit};
pub use settings::{Keepalive, MAX_MESSAGE_BYTES, TooLarge, check_size};
pub use tls::{Credentials, CredentialsError, PlainText, Socket, TlsConnector, certificate_refused};
