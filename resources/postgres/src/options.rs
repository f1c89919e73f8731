//! Options of the adapter, derived from those of the participant.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use unanimo_participant::{ClusterId, ParticipantId, ParticipantOptions};

/// The defaults of `connections` and `finishing_connections`.
pub(crate) const DEFAULT_POOLS: (usize, usize) = (16, 8);

/// Settings for the database of a participant. Start from [`PostgresOptions::new`] and change fields.
#[derive(Clone)]
pub struct PostgresOptions {
    /// The connection string, as libpq takes it: `postgres://user:password@host:port/database?sslmode=…`, or
    /// `host=… user=…`. What it leaves out comes from the `service` that it names, from variables such as
    /// `PGHOST`, `PGPASSWORD` and `PGSSLMODE`, and from `~/.pgpass` and `~/.postgresql/`. A setting that the
    /// library cannot honour, such as `sslcrl`, is refused.
    ///
    /// A server on another machine needs a certificate for its host name (`sslmode=verify-full`), from an
    /// issuer that the operating system trusts, or one in the file `sslrootcert`, which is read for each new
    /// connection. The other values of `sslmode` have the same meaning as in libpq: `require` checks the
    /// certificate only if there is an `sslrootcert`, `verify-ca` needs that file, and `sslrootcert=system`
    /// needs `verify-full`. With sqlx, each mode that checks the issuer also checks the host name.
    ///
    /// `sslcert` and `sslkey` name the PEM files of a client certificate and its unencrypted key, which are
    /// read for each new connection. Without `sslkey` the key is in the certificate's file. With `sslcert`
    /// the default is `verify-full` for a local server, too.
    pub url: String,
    /// The participant's cluster. Prepared transactions name the cluster and the participant, so several
    /// participants may share a database.
    pub cluster: ClusterId,
    /// The name of the participant.
    pub participant: ParticipantId,
    /// The participant's [`in_flight`](ParticipantOptions::in_flight). It may exceed the server's
    /// `max_prepared_transactions`: while all of those slots are taken, votes are a retryable No.
    pub in_flight: usize,
    /// Whether the participant has no data folder ([`without_folder`](ParticipantOptions::without_folder)).
    /// If so, its journal is in the database, and several processes may serve it.
    pub shares_journal: bool,
    /// Maximum connections for operations. An interactive transaction occupies a connection from its first
    /// operation to its vote. If this field and `finishing_connections` have their defaults, they shrink to
    /// fit a low connection limit of the server. Default 16.
    pub connections: usize,
    /// Maximum connections for commits, aborts and recovery, which operations never use. The server's group
    /// commit combines the forced writes of several connections. A service with reservations has a second
    /// pool of this size, to confirm and cancel reservations. While more than four decisions per connection
    /// are queued, new reservations wait. Default 8.
    pub finishing_connections: usize,
    /// Lock timeout of an operation's statements. When it expires, the vote is No, and a retry may succeed.
    /// Default 500 ms. It also ends the deadlocks that the leader cannot see, as with another program's
    /// session. The server applies it to each wait, and a statement on a hot row may wait for many holders
    /// in turn.
    pub lock_timeout: Duration,
    /// Maximum duration of an operation, including the wait for a connection. Default 10 s. That wait may
    /// take half of it, and at most half of the time until the transaction's deadline.
    pub operation_timeout: Duration,
    /// Idle timeout for the SQL transaction of an interactive transaction. When it expires, the server rolls
    /// back, even if the service hangs, or has stopped its participant. Default: the participant's
    /// [`joined_for_at_most`](ParticipantOptions::joined_for_at_most) plus ten seconds.
    pub idle_timeout: Duration,
    /// The role that prepares and ends all transactions (`SET ROLE`), and owns the objects that operations
    /// create. Required if the user in the connection string may change, because only the role that has
    /// prepared a transaction, or a superuser, can end it. Each user also needs `pg_signal_backend`, to end
    /// the sessions that its predecessor has left. Default none.
    pub role: Option<String>,
    /// A file with the password, read for each new connection, so that password rotation needs no restart. A
    /// change of the user needs one. Default none.
    pub password_file: Option<PathBuf>,
    /// Interval between sweeps for interrupted calls, lost promises and expired holds. Default 10 s.
    pub sweep_pause: Duration,
}

impl PostgresOptions {
    /// Options with the defaults, for the participant with these options.
    pub fn new(url: impl Into<String>, participant: &ParticipantOptions) -> Self {
        participant.expect_database();
        Self {
            url: url.into(),
            cluster: participant.cluster.clone(),
            participant: participant.name.clone(),
            in_flight: participant.in_flight,
            shares_journal: !participant.has_folder(),
            connections: DEFAULT_POOLS.0,
            finishing_connections: DEFAULT_POOLS.1,
            lock_timeout: Duration::from_millis(500),
            operation_timeout: Duration::from_secs(10),
            idle_timeout: participant
                .joined_for_at_most
                .saturating_add(Duration::from_secs(10)),
            role: None,
            password_file: None,
            sweep_pause: Duration::from_secs(10),
        }
    }
}

impl fmt::Debug for PostgresOptions {
    /// The URL is left out, because it may contain a password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresOptions")
            .field("cluster", &self.cluster)
            .field("participant", &self.participant)
            .field("in_flight", &self.in_flight)
            .field("shares_journal", &self.shares_journal)
            .field("connections", &self.connections)
            .field("finishing_connections", &self.finishing_connections)
            .field("lock_timeout", &self.lock_timeout)
            .field("operation_timeout", &self.operation_timeout)
            .field("idle_timeout", &self.idle_timeout)
            .field("role", &self.role)
            .field("password_file", &self.password_file)
            .field("sweep_pause", &self.sweep_pause)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_the_postgres_password() {
        let (cluster, name) = ("test".parse().unwrap(), "orders".parse().unwrap());
        let participant = ParticipantOptions::without_folder(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"]);
        let options = PostgresOptions::new("postgres://a:secret@db.example/shop", &participant);
        let text = format!("{options:?}");
        assert!(text.contains("orders") && !text.contains("secret"), "{text}");
    }
}
