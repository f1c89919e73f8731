//! Connections to the server.

use std::io;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt as _;
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, DriverError, Opts, OptsBuilder, SslOpts};
use thiserror::Error;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use unanimo_dial::{ClientCertificate, HostAddresses, TrustCache, explain_certificate_error};
use unanimo_values::{error_chain, normalize_pem, panic_text, trim_secret};

use super::baseline::Baseline;
pub use super::baseline::DEFAULTS;
use super::tls::{read_identity, with_system_roots};
use crate::check::{MARIADB_SETTINGS, refuse};
use crate::redact::secret_file;

/// Default timeout of a connection attempt. The operating system's default is several minutes.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Idle time before the first TCP keepalive probe, which detects a dead server.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Ends the remedy for a certificate from an unknown issuer.
const CA_SETTING: &str = "`ssl_ca` or the option `issuers`. From version 11.4 on, a server without `ssl_cert` generates a certificate that \
     has no CA: give it one, or set verify_ca=false, with which anyone on the network path can impersonate the server";

/// Minimum size of each connection's cache of prepared statements.
const CACHED_STATEMENTS: usize = 8;

/// Number of lock names available to a participant's connections, each of which holds one named lock.
pub const LOCKS: u32 = 1000;

/// Maximum attempts to pick a free name for a connection's lock. Most names are free.
const LOCK_NAME_ATTEMPTS: u32 = 100;

/// No connection could be made.
#[derive(Debug, Error)]
pub enum ConnectionError {
    /// The server refuses the connection, or is unreachable.
    #[error("{}", error_chain(.0))]
    Server(#[from] mysql_async::Error),
    /// The file with the password cannot be read.
    #[error("cannot read the password from {file}: {source}")]
    PasswordFile {
        /// The configured path of the password file, unless it may be the password.
        file: String,
        /// Why reading the file failed.
        source: io::Error,
    },
    /// The server did not answer.
    #[error("the server did not answer within the connect_timeout, by default {TIMEOUT:?}")]
    TimedOut,
    /// Nearly all lock names are in use.
    #[error(
        "nearly {LOCKS} connections with this participant's name are open: another process uses the same name"
    )]
    TooMany,
}

impl ConnectionError {
    /// Whether the server refused the connection because too many are open, in total or of this user.
    pub fn is_connection_limit(&self) -> bool {
        let Self::Server(mysql_async::Error::Server(error)) = self else {
            return false;
        };
        // Error 1226 also reports the hourly limits, which closing a connection does not lift.
        matches!(error.code, 1040 | 1203)
            || error.code == 1226 && error.message.contains("max_user_connections")
    }
}

/// The connection settings of the server.
pub struct Target {
    opts: Opts,
    /// The file with the trusted issuers. Read for each connection, so that certificate rotation needs no
    /// restart.
    issuers: Option<PathBuf>,
    /// The TLS settings, if they use the system trust store. `opts` then has none.
    system_trust: Option<TrustCache<SslOpts>>,
    /// Read for each connection, like `issuers`. None without TLS.
    client_certificate: Option<ClientCertificate>,
    /// Read for each connection, so that a changed password needs no restart.
    password_file: Option<PathBuf>,
    /// Timeout of each step of a login.
    timeout: Duration,
}

impl Target {
    /// Adds the library's own settings to the driver's `opts`. With `tls` and without `issuers`, the system's
    /// trust store verifies the server.
    pub fn new(
        opts: Opts,
        mut tls: Option<SslOpts>,
        issuers: Option<PathBuf>,
        client_certificate: Option<ClientCertificate>,
        password_file: Option<PathBuf>,
        timeout: Option<Duration>,
    ) -> Self {
        let client_certificate = client_certificate.filter(|_| tls.is_some());
        let system_trust = tls.take_if(|tls| issuers.is_none() && !tls.accept_invalid_certs());
        // Without a cache the driver would leave each prepared statement open at the server.
        let cached_statements = opts.stmt_cache_size().max(CACHED_STATEMENTS);
        // The builder keeps the URL's brackets around an IPv6 address, and would resolve it as a name.
        let host = opts.ip_or_hostname().trim_matches(['[', ']']).to_owned();
        let opts = OptsBuilder::from_opts(opts)
            .ip_or_hostname(host)
            .stmt_cache_size(cached_statements)
            .ssl_opts(tls)
            // With the default setting the driver connects twice, to find the server's Unix socket.
            .prefer_socket(false)
            .tcp_keepalive(Some(KEEPALIVE));
        Self {
            opts: opts.into(),
            issuers,
            system_trust: system_trust.map(TrustCache::new),
            client_certificate,
            password_file,
            timeout: timeout.unwrap_or(TIMEOUT),
        }
    }

    /// Opens a connection, with the password and the certificates that the files contain at this moment.
    pub async fn connect(&self) -> Result<Conn, ConnectionError> {
        let mut opts = OptsBuilder::from_opts(self.opts.clone());
        if let Some(file) = &self.password_file {
            let password = tokio::fs::read_to_string(file).await;
            let password = password.map_err(|source| ConnectionError::PasswordFile {
                file: secret_file(file),
                source,
            })?;
            opts = opts.pass(Some(trim_secret(&password)));
        }
        let opts = opts.ssl_opts(self.current_tls().await?);
        if self.opts.socket().is_some() {
            return log_in(opts, self.timeout).await;
        }
        let addresses = HostAddresses::resolve(self.opts.ip_or_hostname())
            .await
            .map_err(mysql_async::Error::from)?;
        let log_in_at = |address: Option<IpAddr>| {
            log_in(
                opts.clone().resolved_ips(address.map(|address| [address])),
                self.timeout,
            )
        };
        // A server's refusal ends the attempts, because the next address may be another server, which lacks
        // this one's locks.
        let is_refusal = |error: &_| matches!(error, ConnectionError::Server(mysql_async::Error::Server(_)));
        addresses.connect(log_in_at, is_refusal).await
    }

    /// The TLS settings, with the current content of their files.
    async fn current_tls(&self) -> Result<Option<SslOpts>, mysql_async::Error> {
        let mut tls = match (&self.system_trust, self.opts.ssl_opts()) {
            (Some(cache), _) => cache.get(with_system_roots).await,
            (None, Some(tls)) => tls.clone(),
            (None, None) => return Ok(None),
        };
        if let Some(file) = &self.issuers {
            let content = tokio::fs::read(file).await?;
            tls = tls.with_root_certs(vec![normalize_pem(&content).into()]);
        }
        if let Some(files) = self.client_certificate.clone() {
            let read = spawn_blocking(move || read_identity(&files))
                .await
                .map_err(io::Error::from)?;
            let identity = read.map_err(|error| mysql_async::Error::Other(error.into()))?;
            tls = tls.with_client_identity(Some(identity));
        }
        Ok(Some(tls))
    }

    /// Opens a connection, and runs the statement that sets its session's variables.
    pub async fn connect_with(&self, settings: &str) -> Result<Conn, ConnectionError> {
        let mut connection = self.connect().await?;
        let set = timeout(self.timeout, connection.query_drop(settings)).await;
        set.map_err(|_| ConnectionError::TimedOut)??;
        Ok(connection)
    }

    /// Opens a connection that may change data. It holds a named lock, so that the next run can find and kill
    /// it. Also returns the session's baseline, and the query that takes the lock again after a reset.
    pub async fn connect_named(
        &self,
        lock_prefix: &str,
        settings: &str,
    ) -> Result<(Conn, Baseline, String), ConnectionError> {
        let mut connection = self.connect_with(settings).await?;
        // After a restart or a failover the server may have other settings than at the start.
        let unsafe_settings = timeout(self.timeout, connection.query(MARIADB_SETTINGS)).await;
        refuse(unsafe_settings.map_err(|_| ConnectionError::TimedOut)??)
            .map_err(|refusal| mysql_async::Error::Other(refusal.into()))?;
        let baseline = timeout(self.timeout, Baseline::record(&mut connection, settings)).await;
        let baseline = baseline.map_err(|_| ConnectionError::TimedOut)??;
        for _ in 0..LOCK_NAME_ATTEMPTS {
            let name = format!("{lock_prefix}{}", rand::random_range(0..LOCKS));
            let lock = format!("select get_lock('{name}', 0)");
            let locked = timeout(self.timeout, connection.query_first::<Option<i64>, _>(&lock)).await;
            if locked.map_err(|_| ConnectionError::TimedOut)??.flatten() == Some(1) {
                return Ok((connection, baseline, lock));
            }
        }
        Err(ConnectionError::TooMany)
    }
}

/// Opens a connection with the [`DEFAULTS`], within this time.
async fn log_in(opts: OptsBuilder, within: Duration) -> Result<Conn, ConnectionError> {
    let connecting = async {
        let mut connection = open(opts).await.map_err(explain_tls_error)?;
        connection.query_drop(DEFAULTS).await?;
        Ok(connection)
    };
    timeout(within, connecting)
        .await
        .map_err(|_| ConnectionError::TimedOut)?
}

/// Adds the remedy to common errors of TLS.
fn explain_tls_error(error: mysql_async::Error) -> mysql_async::Error {
    let text = error_chain(&error);
    let explained = match error {
        mysql_async::Error::Driver(DriverError::NoClientSslFlagFromServer) => {
            "the server does not support TLS. Enable it in the server's configuration (ssl_cert, ssl_key). Or set require_ssl=false in the \
             connection string: then anyone on the network path can read and change all data, and impersonate the server"
                .to_owned()
        }
        error => match explain_certificate_error(&text, CA_SETTING) {
            Some(explained) => explained,
            None => return error,
        },
    };
    mysql_async::Error::Other(explained.into())
}

/// Opens a connection. The driver panics if the account needs an authentication plugin that is not compiled
/// in, and offers no way to check for that in advance. The panic's text names the plugin.
async fn open(opts: OptsBuilder) -> Result<Conn, mysql_async::Error> {
    let opened = AssertUnwindSafe(Conn::new(opts)).catch_unwind().await;
    opened.unwrap_or_else(|panic| {
        let message = format!(
            "the driver failed in the handshake ({}). If the account is identified via ed25519 or parsec, use \
             mysql_native_password, or build with mysql_async's feature client_ed25519 or client_parsec",
            panic_text(panic.as_ref())
        );
        Err(mysql_async::Error::Other(message.into()))
    })
}
