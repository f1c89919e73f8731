//! The options of the layer.

use std::time::Duration;

/// Limits and timeouts of the layer.
#[derive(Clone, Debug)]
pub struct IdempotencyOptions {
    /// Whether POST and PATCH requests need a key. Default true. If false, the layer generates a key for each
    /// request without one.
    pub requires_key: bool,
    /// Maximum requests in progress, including those that wait for a duplicate or for a database connection.
    /// The layer buffers the content of each in memory, and rejects requests beyond this limit with 503.
    /// Default 1024.
    pub in_flight: usize,
    /// How long a request waits while another request with the same key is in progress. After this timeout
    /// the layer replies with 409. Default 10 s; with zero it replies immediately. The same timeout, clamped
    /// to between 1 s and 30 s, limits the wait for a database connection; when that wait times out, the
    /// layer replies with 503.
    pub wait: Duration,
    /// Timeout for receiving a request's content, and separately for running the handler and reading its
    /// response. When it expires, the layer drops the request and rolls back. The database's statement and
    /// idle transaction timeouts are a second longer, so that a crashed process does not keep its keys
    /// locked. If the session already has a statement timeout, the layer leaves that timeout unchanged.
    /// Default 30 s.
    pub time_limit: Duration,
    /// Maximum bytes of a request's content, which the layer reads before it calls the handler. Default 1
    /// MiB.
    pub max_request: usize,
    /// Maximum bytes of a response's content. Default 1 MiB. MariaDB's `max_allowed_packet` has to exceed 1.4
    /// times this.
    pub max_response: usize,
    /// How long responses are kept, from the start of their requests. Default one day.
    pub retention: Duration,
    /// Maximum connections to the database. Default 32.
    pub connections: usize,
    /// The URL to which error responses link. Default: the IETF draft on the `Idempotency-Key` header.
    pub documentation: String,
}

impl Default for IdempotencyOptions {
    fn default() -> Self {
        Self {
            requires_key: true,
            in_flight: 1024,
            wait: Duration::from_secs(10),
            time_limit: Duration::from_secs(30),
            max_request: 1 << 20,
            max_response: 1 << 20,
            retention: Duration::from_secs(24 * 60 * 60),
            connections: 32,
            documentation: "https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/"
                .to_owned(),
        }
    }
}
