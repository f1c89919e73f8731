//! Options of the adapter, derived from those of the participant.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use unanimo_participant::{ClusterId, ParticipantId, ParticipantOptions};

/// Settings for the database of a participant. Start from [`MariaDbOptions::new`] and change fields.
#[derive(Clone)]
pub struct MariaDbOptions {
    /// The connection string: `mariadb://user:password@host:port/database`, or with `mysql:`. `?socket=/path`
    /// names a Unix socket.
    ///
    /// A server on another machine needs a certificate for its host name, unless the string has
    /// `?require_ssl=false` (plain text), `?verify_identity=false` (any name; needs a CA file; not for
    /// proxies that route by SNI) or `?verify_ca=false` (any issuer).
    ///
    /// `?ssl_ca=/path` names the PEM file of the trusted CA certificates, and `?ssl_cert=/path&ssl_key=/path`
    /// those of a client certificate and its unencrypted key. They are read for each new connection. Without
    /// `ssl_key` the key is in the certificate's file. `ssl_ca` and `ssl_cert` enable verified TLS for a
    /// local server, too; a socket or `require_ssl=false` ignores them. The driver does not know these
    /// settings, so a service's own connections need a [`Connector`](crate::Connector), or a string without
    /// them.
    ///
    /// The settings of other clients work, too, such as `ssl-mode`, `charset` and `connect_timeout`:
    /// `docs/reference/mariadb.md` lists them.
    pub url: String,
    /// A PEM file with the trusted CA certificates, read for each new connection. Default: `ssl_ca` in the
    /// connection string, or else the operating system's trust store, whose changes apply within seconds.
    pub issuers: Option<PathBuf>,
    /// The participant's cluster. Stored rows name the cluster and the participant, so several participants
    /// may share a database.
    pub cluster: ClusterId,
    /// The name of the participant.
    pub participant: ParticipantId,
    /// Whether the participant keeps its journal in this database instead of a data folder. Several processes
    /// may share such a journal. Requires reservations. Default: as in the participant's options.
    pub shares_journal: bool,
    /// Maximum connections for operations. With XA, an interactive transaction occupies a connection from its
    /// first operation to its vote. On MariaDB a prepared branch keeps its connection until the decision,
    /// unless the pool runs out. Default 16.
    pub connections: usize,
    /// Maximum connections for commits, aborts and recovery, which operations never use. While more than four
    /// decisions per connection are queued, new reservations wait. Default 8.
    pub finishing_connections: usize,
    /// Lock timeout of an operation's statements, in whole seconds; with zero they do not wait, but MySQL
    /// waits a second. After a timeout the vote is No, and a retry may succeed. Default 1 s. It also ends
    /// the deadlocks that the leader cannot see, as with another program's session.
    pub lock_timeout: Duration,
    /// Timeout of each attempt of a transaction's operation, including the wait for a connection. Default 10
    /// s. That wait may take half of it, and at most half of the time until the transaction's deadline. Each
    /// step of a hold has a fixed timeout of 30 s, and a fixed lock timeout of 10 s. A login in progress is
    /// not interrupted: each of its steps may take `connect_timeout`.
    pub operation_timeout: Duration,
    /// Idle timeout for the SQL transaction of an interactive transaction, in whole seconds. After it the
    /// server rolls back, even if the service hangs; MySQL also closes pooled connections that are idle for
    /// so long. Default: the participant's [`joined_for_at_most`](ParticipantOptions::joined_for_at_most)
    /// plus ten seconds.
    pub idle_timeout: Duration,
    /// A file with the password, read for each new connection, so that password rotation needs no restart.
    /// Default none.
    pub password_file: Option<PathBuf>,
    /// Interval between sweeps for old or lost promises, and between sweeps for expired holds. Default 10 s.
    pub sweep_pause: Duration,
}

impl MariaDbOptions {
    /// Options with the defaults, for the participant with these options.
    pub fn new(url: impl Into<String>, participant: &ParticipantOptions) -> Self {
        participant.expect_database();
        Self {
            url: url.into(),
            issuers: None,
            cluster: participant.cluster.clone(),
            participant: participant.name.clone(),
            shares_journal: !participant.has_folder(),
            connections: 16,
            finishing_connections: 8,
            lock_timeout: Duration::from_secs(1),
            operation_timeout: Duration::from_secs(10),
            idle_timeout: participant
                .joined_for_at_most
                .saturating_add(Duration::from_secs(10)),
            password_file: None,
            sweep_pause: Duration::from_secs(10),
        }
    }

    /// Maximum connections of a process without holds: its two pools, and one for the heartbeats of a shared
    /// journal.
    pub(crate) fn max_connections(&self) -> usize {
        self.connections + self.finishing_connections + usize::from(self.shares_journal)
    }
}

impl fmt::Debug for MariaDbOptions {
    /// The URL is left out, because it may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MariaDbOptions")
            .field("issuers", &self.issuers)
            .field("cluster", &self.cluster)
            .field("participant", &self.participant)
            .field("shares_journal", &self.shares_journal)
            .field("connections", &self.connections)
            .field("finishing_connections", &self.finishing_connections)
            .field("lock_timeout", &self.lock_timeout)
            .field("operation_timeout", &self.operation_timeout)
            .field("idle_timeout", &self.idle_timeout)
            .field("password_file", &self.password_file)
            .field("sweep_pause", &self.sweep_pause)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_the_mariadb_password() {
        let (cluster, name) = ("test".parse().unwrap(), "orders".parse().unwrap());
        let participant = ParticipantOptions::without_folder(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"]);
        let options = MariaDbOptions::new("mariadb://a:secret@db.example/shop", &participant);
        let text = format!("{options:?}");
        assert!(text.contains("orders") && !text.contains("secret"), "{text}");
    }
}
