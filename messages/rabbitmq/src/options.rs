//! The options of a connection.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// Connection, publisher and subscriber options for RabbitMQ.
#[derive(Clone)]
pub struct RabbitMqOptions {
    /// `amqps://user:password@host:port/virtual-host`. The server's certificate has to be from a CA that the
    /// operating system trusts, or from a CA in the PEM file given with `?cacertfile=/path/to/root.pem`.
    /// `certfile` and `keyfile` name a client certificate. Commas separate the hosts of a cluster. `amqp:` is
    /// plain text.
    pub url: String,
    /// Whether `amqp:` may name another machine. Default `false`.
    pub allow_plain_text: bool,
    /// A file with the password, read for each new connection, so that a password change needs no restart.
    /// Default none.
    pub password_file: Option<PathBuf>,
    /// The exchange for messages; the routing key is the topic. Default: RabbitMQ's default exchange, whose
    /// name is empty, and which routes a message to the queue with the name of its topic.
    pub exchange: String,
    /// Timeout of a publisher confirm. Default 30 s.
    pub confirm_timeout: Duration,
    /// Maximum unacknowledged deliveries. Default 256. The prefetch has no byte limit: lower the number for
    /// large messages.
    pub prefetch: u16,
}

impl RabbitMqOptions {
    /// Options with the defaults.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            allow_plain_text: false,
            password_file: None,
            exchange: String::new(),
            confirm_timeout: Duration::from_secs(30),
            prefetch: 256,
        }
    }
}

impl fmt::Debug for RabbitMqOptions {
    /// The URL is left out, because it may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RabbitMqOptions")
            .field("password_file", &self.password_file)
            .field("exchange", &self.exchange)
            .field("allow_plain_text", &self.allow_plain_text)
            .field("confirm_timeout", &self.confirm_timeout)
            .field("prefetch", &self.prefetch)
            .finish_non_exhaustive()
    }
}
