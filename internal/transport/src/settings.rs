//! The settings that both ends of a connection share: keep-alive for HTTP/2 and TCP, and the limit on message
//! sizes.

use std::time::Duration;

use prost::Message;
use thiserror::Error;
use tonic::transport::{Endpoint, Server};
use tower::layer::util::{Identity, Stack};
use unanimo_core::Address;
use unanimo_core::mutants::{self, Mutant};

use crate::{ArrivalLayer, BadAddress, DeadlineLayer, PeerLayer};

/// Maximum number of concurrent calls on one connection; further calls wait in the client. tonic's default is
/// unlimited.
const MAX_STREAMS_PER_CONNECTION: u32 = 4096;
/// Maximum number of streams reset for protocol errors before the connection is closed (RUSTSEC-2024-0003).
/// This is hyper's default; tonic removes the limit unless it is set.
const MAX_RESETS_PER_CONNECTION: usize = 1024;

/// Unanswered TCP probes after which an idle connection is dead. Lost probes are not retransmitted, so one is
/// not enough.
const TCP_KEEPALIVE_RETRIES: u32 = 2;

/// The layers of every server, innermost first.
type Layers = Stack<ArrivalLayer, Stack<PeerLayer, Stack<DeadlineLayer, Identity>>>;

/// Keep-alive settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keepalive {
    /// Connect timeout.
    pub connect_timeout: Duration,
    /// Ping interval.
    pub interval: Duration,
    /// Ping timeout, after which the connection is closed.
    pub timeout: Duration,
}

impl Default for Keepalive {
    fn default() -> Self {
        // Pings detect a dead connection within 2 s, less than the shortest voting phase in use.
        Self {
            connect_timeout: Duration::from_millis(500),
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
        }
    }
}

impl Keepalive {
    /// The endpoint of an address, with these settings.
    pub fn endpoint(&self, address: &str) -> Result<Endpoint, BadAddress> {
        let endpoint = self.endpoint_without_keepalive(address)?;
        if mutants::is_on(Mutant::F2) {
            return Ok(endpoint);
        }
        Ok(endpoint
            .http2_keep_alive_interval(self.interval)
            .keep_alive_timeout(self.timeout)
            .keep_alive_while_idle(true))
    }

    /// The endpoint of a participant, which may be any gRPC server. Keep-alive uses TCP probes, because by
    /// default other gRPC implementations allow only one HTTP/2 ping per five idle minutes, and close the
    /// connection after the third violation.
    pub fn participant_endpoint(&self, address: &str) -> Result<Endpoint, BadAddress> {
        let endpoint = self.endpoint_without_keepalive(address)?;
        if mutants::is_on(Mutant::F2) {
            return Ok(endpoint);
        }
        Ok(endpoint
            .tcp_keepalive(Some(self.interval))
            .tcp_keepalive_interval(Some(self.timeout))
            .tcp_keepalive_retries(Some(TCP_KEEPALIVE_RETRIES)))
    }

    fn endpoint_without_keepalive(&self, address: &str) -> Result<Endpoint, BadAddress> {
        let known = address.parse::<Address>().or_else(|error| {
            // A registered address may lack a port, which means port 80. Configured addresses must have a
            // port.
            format!("{address}:80")
                .parse()
                .map_err(|_| BadAddress::new(error))
        })?;
        let endpoint = Endpoint::from_shared(format!("http://{known}"))
            .map_err(|error| BadAddress::unusable(address, error))?;
        Ok(endpoint.connect_timeout(self.connect_timeout).tcp_nodelay(true))
    }

    /// A server with these settings, and bounds for streams and for unfinished requests (R14).
    pub fn server(&self) -> Server<Layers> {
        self.server_with(ArrivalLayer::default())
    }

    /// As [`server`](Self::server), for a node, which also serves HTTP and JSON below `/v1/`.
    ///
    /// HTTP/1.1 has no pings. Its connection closes when the head of the next request is not complete within
    /// hyper's 30 seconds, which also ends an idle connection.
    pub fn node_server(&self) -> Server<Layers> {
        self.server_with(ArrivalLayer::default().with_json())
            .accept_http1(true)
    }

    fn server_with(&self, arrival: ArrivalLayer) -> Server<Layers> {
        let interval = (!mutants::is_on(Mutant::F2)).then_some(self.interval);
        Server::builder()
            .tcp_nodelay(true)
            .http2_keepalive_interval(interval)
            .http2_keepalive_timeout(Some(self.timeout))
            .max_concurrent_streams(MAX_STREAMS_PER_CONNECTION)
            .http2_max_local_error_reset_streams(Some(MAX_RESETS_PER_CONNECTION))
            .layer(DeadlineLayer)
            .layer(PeerLayer)
            .layer(arrival)
    }
}

/// How long sent data may stay unacknowledged on a connection with TCP keep-alive: as long as the probes of an
/// idle one may stay unanswered.
///
/// TCP sends no probes while it retransmits, and doubles its pause each time. Without this limit, new calls
/// would queue on a dead connection after a partition has healed, for up to as long as the partition lasted.
#[cfg(target_os = "linux")]
pub(crate) fn unacknowledged_timeout(endpoint: &Endpoint) -> Option<Duration> {
    let probing = endpoint.get_tcp_keepalive_interval()? * endpoint.get_tcp_keepalive_retries()?;
    Some(endpoint.get_tcp_keepalive()? + probing)
}

/// Maximum message size: gRPC's usual 4 MiB. Larger data is sent in chunks.
pub const MAX_MESSAGE_BYTES: usize = 4 * 1024 * 1024;

/// Refuses a message over the limit before it is sent. Otherwise the transport fails the call, and its
/// outcome is unknown.
pub fn check_size(message: &impl Message) -> Result<(), TooLarge> {
    match message.encoded_len() {
        ..=MAX_MESSAGE_BYTES => Ok(()),
        bytes => Err(TooLarge { bytes }),
    }
}

/// A message is over the limit. Definite: it was not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the message would have {bytes} bytes, the limit is {MAX_MESSAGE_BYTES}; it was not sent")]
pub struct TooLarge {
    bytes: usize,
}
