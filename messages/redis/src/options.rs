//! The options of a connection.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use unanimo_messages::broker::Start;

/// Connection, publisher and subscriber options for Redis.
#[derive(Clone)]
pub struct RedisOptions {
    /// `rediss://user:password@host:port/database`, whose server certificate is checked. `redis:` is plain
    /// text.
    pub url: String,
    /// Whether `redis:` may name another machine. Default `false`.
    pub allow_plain_text: bool,
    /// A file with the password, which is read for each new connection, so that a password change needs no
    /// restart. Default none.
    pub password_file: Option<PathBuf>,
    /// A folder with the trusted CA certificates in `ca.crt` (default: those of the operating system), and
    /// with `tls.crt` and `tls.key` if the server asks for a certificate. It is read for each new connection.
    /// Default none.
    pub certificates: Option<PathBuf>,
    /// Timeout of a publish, until the server confirms that it has stored the message. Default 30 s.
    pub confirm_timeout: Duration,
    /// Where a consumer group starts if it is new to the server and the stream already has messages. Default
    /// none: the subscription is refused.
    pub start: Option<Start>,
    /// Maximum unacknowledged deliveries. Their total size is limited to 32 MiB. Default 256.
    pub prefetch: usize,
    /// Time until the unacknowledged messages of a dead process are redelivered. Default 5 s; clamped to
    /// between 1 s and a year.
    pub redeliver_after: Duration,
}

impl RedisOptions {
    /// Options with the defaults.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            allow_plain_text: false,
            password_file: None,
            certificates: None,
            confirm_timeout: Duration::from_secs(30),
            start: None,
            prefetch: 256,
            redeliver_after: Duration::from_secs(5),
        }
    }
}

impl fmt::Debug for RedisOptions {
    /// The URL is left out, because it may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisOptions")
            .field("password_file", &self.password_file)
            .field("certificates", &self.certificates)
            .field("allow_plain_text", &self.allow_plain_text)
            .field("confirm_timeout", &self.confirm_timeout)
            .field("start", &self.start)
            .field("prefetch", &self.prefetch)
            .field("redeliver_after", &self.redeliver_after)
            .finish_non_exhaustive()
    }
}
