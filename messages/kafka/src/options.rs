//! The options of a connection.

use std::num::NonZeroU16;
use std::path::PathBuf;
use std::time::Duration;

use unanimo_messages::broker::{Failure, Start, is_local, plain_text_refusal};

use crate::TokenProvider;

/// Connection, publisher and subscriber options for Kafka.
#[derive(Clone, Debug)]
pub struct KafkaOptions {
    /// The bootstrap servers, as `host:port`, separated by commas. The client discovers the other brokers
    /// through them.
    pub servers: String,
    /// Whether connections are encrypted, and the certificates of the brokers checked. Default: yes, unless
    /// all `servers` are on this machine.
    pub tls: bool,
    /// Whether brokers on other machines may be called if `tls` is off. Default `false`.
    pub allow_plain_text: bool,
    /// A folder with the trusted CA certificates in `ca.crt` (default: those of the operating system), and
    /// with `tls.crt` and `tls.key` if the brokers ask for a certificate. It is read again when the
    /// connection is lost. Default none.
    pub certificates: Option<PathBuf>,
    /// The user for SASL. Default none.
    pub user: Option<String>,
    /// A file with the user's password, or with the token for [`SaslMechanism::OAuthBearer`]. It is read
    /// again when the connection is lost, so a password change needs no restart. Default none.
    pub password_file: Option<PathBuf>,
    /// The SASL mechanism for the password. Default SCRAM-SHA-512.
    pub mechanism: SaslMechanism,
    /// Logs in by OAUTHBEARER with this provider's tokens, instead of a user and a password. Default none.
    pub token_provider: Option<TokenProvider>,
    /// Timeout of the brokers' confirmation of a message, clamped to between 10 s and 24 h. Default 30 s.
    pub confirm_timeout: Duration,
    /// Where to start if the topic already has messages, but neither the consumer group nor the service's
    /// database has offsets. Default none: the subscription is refused. [`Start::Next`] needs stored offsets,
    /// because Kafka does not tell a new group from one whose offsets have expired.
    pub start: Option<Start>,
    /// Maximum unacknowledged deliveries. Their total size is limited to 32 MiB. Default 256.
    pub prefetch: usize,
    /// Time until the messages of a dead process are redelivered. This is the group's session timeout;
    /// brokers accept 6 s to 30 min. Default 10 s.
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
    /// OAUTHBEARER. `password_file` has the token, and is read twice a minute, so that another program can
    /// renew it.
    OAuthBearer,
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
            token_provider: None,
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
    /// A server is no `host:port`, the options of the login contradict each other, or plain text would leave
    /// this machine and is not allowed.
    pub fn check(&self) -> Result<(), Failure> {
        let is_bearer = self.mechanism == SaslMechanism::OAuthBearer;
        let has_password = self.password_file.is_some();
        // No text quotes the servers, because a mistaken URL may contain a password.
        let problem = match &self.token_provider {
            _ if !self.servers.split(',').all(is_address) => {
                Some("write `servers` as HOST:PORT,HOST:PORT, without a scheme or a user")
            }
            Some(_) if has_password => Some("set either `token_provider` or `password_file`"),
            None if is_bearer && !has_password => {
                Some("OAUTHBEARER needs `token_provider`, or a token in `password_file`")
            }
            None if !is_bearer && self.user.is_some() != has_password => {
                Some("set both `user` and `password_file`, or neither")
            }
            _ => None,
        };
        if let Some(problem) = problem {
            return Err(Failure::Refused(format!(
                "the Kafka options are invalid: {problem}"
            )));
        }
        match self.tls || self.allow_plain_text || are_local(&self.servers) {
            true => Ok(()),
            false => Err(Failure::Refused(plain_text_refusal(
                "Kafka",
                "the option `tls`, or a kafkas:// URL,",
            ))),
        }
    }
}

fn is_address(server: &str) -> bool {
    let is_host = |c: char| c.is_ascii_alphanumeric() || "._-[:]%".contains(c);
    let (host, port) = server.trim().rsplit_once(':').unwrap_or_default();
    !host.is_empty()
        && host.chars().all(is_host)
        && host.contains(':') == host.starts_with('[')
        && port.parse::<NonZeroU16>().is_ok()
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
