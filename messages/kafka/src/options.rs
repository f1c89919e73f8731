//! The options of a connection.

use std::path::PathBuf;
use std::time::Duration;

use unanimo_messages::broker::{Failure, Start, is_local, plain_text_refusal};

/// Connection, publisher and subscriber options for Kafka.
#[derive(Clone, Debug)]
pub struct KafkaOptions {
    /// The bootstrap servers, as `host:port`, separated by commas. The client discovers the other brokers through them.
    pub servers: String,
    /// Whether connections are encrypted, and the certificates of the brokers checked. Default: yes, unless all `servers` are on this
    /// machine.
    pub tls: bool,
    /// Whether brokers on other machines may be called if `tls` is off. Default `false`.
    pub allow_plain_text: bool,
    /// A folder with the trusted CA certificates in `ca.crt` (default: Mozilla's root certificates), and with
    /// `tls.crt` and `tls.key` if the brokers ask for a certificate. It is read again when the connection is lost. Default none.
    pub certificates: Option<PathBuf>,
    /// The user for SASL. Default none.
    pub user: Option<String>,
    /// A file with the user's password. It is read again when the connection is lost, so a password change needs no restart. Default none.
    pub password_file: Option<PathBuf>,
    /// The SASL mechanism for the password. Default SCRAM-SHA-512.
    pub mechanism: SaslMechanism,
    /// Timeout of the brokers' confirmation of a message, clamped to between 10 s and 24 h. Default 30 s.
    pub confirm_timeout: Duration,
    /// Where to start if the topic already has messages, but neither the consumer group nor the service's database has offsets. Default
    /// none: the subscription is refused.
    pub start: Option<Start>,
    /// Maximum unacknowledged deliveries. Their total size is limited to 32 MiB. Default 256.
    pub prefetch: usize,
    /// Time until the messages of a dead process are redelivered. This is the group's session timeout; brokers accept 6 s to 30 min.
    /// Default 10 s.
    pub redeliver_after: Duration,
}

/// A SASL mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaslMechanism {
    /// Sends the password in clear text. Use it with TLS.
    Plain,
    /// SCRAM-SHA-256
    ScramSha256,
    /// SCRAM-SHA-512
    ScramSha512,
}

impl KafkaOptions {
    /// Options with the defaults.
    pub fn new(servers: impl Into<String>) -> Self {
        let servers = servers.into();
        Self {
            tls: !are_local(&servers),
            servers,
            allow_plain_text: false,
            certificates: None,
            user: None,
            password_file: None,
            mechanism: SaslMechanism::ScramSha512,
            confirm_timeout: Duration::from_secs(30),
            start: None,
            prefetch: 256,
            redeliver_after: Duration::from_secs(10),
        }
    }

    /// Checks what can be checked without a connection. Each connection does so, too.
    ///
    /// # Errors
    ///
    /// Plain text would leave this machine, and is not allowed.
    pub fn check(&self) -> Result<(), Failure> {
        match self.tls || self.allow_plain_text || are_local(&self.servers) {
            true => Ok(()),
            false => Err(Failure::Refused(plain_text_refusal(
                "Kafka",
                "the option `tls`, or a kafkas:// URL,",
            ))),
        }
    }
}

/// Whether all servers are on this machine.
fn are_local(servers: &str) -> bool {
    servers.split(',').all(|server| {
        let server = server.trim();
        let (host, _) = server.rsplit_once(':').unwrap_or((server, ""));
        is_local(host)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_is_the_default_unless_all_brokers_are_local() {
        for (servers, tls) in [
            ("127.0.0.1:9092, localhost:9093", false),
            ("[::1]:9092", false),
            ("localhost:9092,broker.example:9092", true),
            ("localhost.example:9092", true),
        ] {
            assert_eq!(KafkaOptions::new(servers).tls, tls, "{servers}");
        }
    }
}
