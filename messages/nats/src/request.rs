//! A pull request: the permission for the server to send a consumer's messages to this process, within limits
//! of number and time.
//!
//! The server sends a backlog as fast as it can read it, and closes a connection for which more than
//! `max_pending` bytes are waiting, by default 64 MiB. So large messages are requested a few at a time. The
//! limit is a number, estimated from the previous request's messages, because the server's own limit in bytes
//! delays and reorders the redeliveries that do not fit.

use std::time::Duration;

use async_nats::Subscriber;
use async_nats::jetstream::consumer::PullConsumer;
use async_nats::jetstream::consumer::pull::BatchConfig;
use tokio::time::Instant;
use unanimo_messages::broker::Failure;

use crate::session::Connection;

/// Expiry of a pull request. Until it expires, the server refuses the pull requests of other processes, even
/// if this process is cut off from the network.
const EXPIRES: Duration = Duration::from_secs(30);

/// Maximum messages for one request, unless the consumer has a limit. Effectively unlimited: the request
/// expires first.
const BATCH: usize = 1_000_000_000;

/// Interval of the server's heartbeats during a request.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(5);

/// How many bytes the server should send before it waits for this process.
const WINDOW: usize = 16 << 20;

/// Dropping it ends the request.
pub(crate) struct Request {
    pub(crate) messages: Subscriber,
    pub(crate) expires_at: Instant,
    /// How many more messages it may bring.
    pub(crate) remaining: usize,
    /// The size of its largest message so far.
    pub(crate) largest: Option<usize>,
}

impl Request {
    /// Requests as much as the consumer allows, which inherits `max_request_batch` from the server. `largest`
    /// is that of the previous request; without it, messages are assumed to be as large as the server
    /// permits.
    pub(crate) async fn send(
        connection: &Connection,
        consumer: &PullConsumer,
        largest: Option<usize>,
    ) -> Result<Self, Failure> {
        let config = &consumer.cached_info().config;
        let limit = |value: i64| {
            usize::try_from(value)
                .ok()
                .filter(|value| *value > 0)
                .unwrap_or(BATCH)
        };
        let size = largest.unwrap_or_else(|| connection.client.server_info().max_payload);
        let fitting = (WINDOW / size.max(1)).max(1);
        // The server waits for acknowledgements anyway once that many messages are pending.
        let batch = match fitting >= limit(config.max_ack_pending) {
            true => limit(config.max_batch),
            false => limit(config.max_batch).min(fitting),
        };
        let max_expires = config.max_expires;
        let expires = match max_expires.is_zero() {
            true => EXPIRES,
            false => max_expires.min(EXPIRES),
        };
        let expires_at = Instant::now() + expires;
        let inbox = connection.client.new_inbox();
        let messages = connection.client.subscribe(inbox.clone()).await;
        let messages = messages.map_err(|error| failure(&error))?;
        let request = BatchConfig {
            batch,
            expires: Some(expires),
            idle_heartbeat: HEARTBEAT.min(expires / 3),
            ..BatchConfig::default()
        };
        let requested = consumer.request_batch(request, inbox.into()).await;
        requested.map_err(|error| failure(&error))?;
        Ok(Self {
            messages,
            expires_at,
            remaining: batch,
            largest: None,
        })
    }
}

pub(crate) fn failure(error: &dyn std::error::Error) -> Failure {
    Failure::Unavailable(format!("cannot receive from NATS: {error}"))
}
