//! Settings of every connection, and connectors.
//!
//! A broken network path can leave a dead HTTP/2 connection to which the channel keeps sending calls. So
//! every call has a deadline, both ends use keep-alive, and a channel reconnects once keep-alive has closed
//! the connection. Participants are not pinged; coordinators probe a participant that has not answered a
//! call.

pub mod certificate;
pub mod exchange;
pub mod revocations;

mod accept;
mod address;
mod clock;
mod connection;
mod connection_slots;
mod connector;
mod descriptors;
mod incoming;
mod keepalive;
mod layers;
mod log_limiter;
#[cfg(feature = "reflection")]
mod reflection;
mod size;
mod tls;

pub use accept::Acceptor;
pub use address::{BadAddress, PlainTextRefused};
pub use clock::{Clock, SystemClock};
pub use connection::Connection;
pub use connection_slots::refused_connections;
pub use connector::{Connector, TcpConnector};
pub use descriptors::{descriptor_limit, raise_descriptor_limit};
pub use keepalive::Keepalive;
pub use layers::arrival::{ArrivalLayer, ArrivalService};
pub use layers::deadline::{Deadline, DeadlineLayer, DeadlineService};
pub use layers::peer::{Peer, PeerLayer, PeerService};
#[cfg(feature = "reflection")]
pub use reflection::with_reflection;
pub use size::{MAX_MESSAGE_BYTES, TooLarge, check_size};
pub use tls::{Credentials, CredentialsError, PlainText, Socket, TlsConnector, certificate_refused};
