//! The options of a connection.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use unanimo_messages::broker::Start;

/// Connection, publisher and subscriber options for NATS.
#[derive(Clone)]
pub struct NatsOptions {
    /// `tls://user:password@host:port`, or `tls://token@host:port`; several servers of a cluster are
    /// separated by commas. The server's certificate is checked. `nats:` is plain text on this machine,
    /// unless the server asks for TLS; other machines need TLS, or
    /// [`allow_plain_text`](Self::allow_plain_text).
    pub url: String,
    /// Whether a server on another machine may be used if it does not ask for TLS. Default `false`.
    pub allow_plain_text: bool,
    /// A file with the password, or with the token if the URL has no user; or a `.creds` file, or one with
    /// the seed of an NKey, which is never sent. It is read for each new connection, so rotating the secret
    /// needs no restart. Default none.
    pub password_file: Option<PathBuf>,
    /// A folder with the trusted CA certificates in `ca.crt` (default: those of the operating system), and
    /// with `tls.crt` and `tls.key` if the server asks for a certificate. It is read for each new connection.
    /// Default none.
    pub certificates: Option<PathBuf>,
    /// The JetStream domain of the streams. It is needed to reach them through a leaf node. Default none: the
    /// domain of the connected server.
    pub domain: Option<String>,
    /// Timeout of a publish, until the server confirms that it has stored the message. Default 30 s.
    pub confirm_timeout: Duration,
    /// Where a subscription starts if it is new to the server and the stream already has messages. Default
    /// none: the subscription is refused.
    pub start: Option<Start>,
    /// Maximum unacknowledged deliveries. Default 256. The prefetch has no byte limit: lower the number for
    /// large messages.
    pub prefetch: usize,
    /// Time until the unacknowledged messages of a dead process are redelivered. Default 5 s; clamped to
    /// between 1 s and a year.
    pub redeliver_after: Duration,
}

impl NatsOptions {
    /// Options with the defaults.
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            allow_plain_text: false,
            password_file: None,
            certificates: None,
            domain: None,
            confirm_timeout: Duration::from_secs(30),
            start: None,
            prefetch: 256,
            redeliver_after: Duration::from_secs(5),
        }
    }
}

impl fmt::Debug for NatsOptions {
    /// The URL is left out, because it may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NatsOptions")
            .field("password_file", &self.password_file)
            .field("certificates", &self.certificates)
            .field("domain", &self.domain)
            .field("allow_plain_text", &self.allow_plain_text)
            .field("confirm_timeout", &self.confirm_timeout)
            .field("start", &self.start)
            .field("prefetch", &self.prefetch)
            .field("redeliver_after", &self.redeliver_after)
            .finish_non_exhaustive()
    }
}
