//! The connection settings of the server.

use std::error::Error as _;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;
use tokio::time::timeout;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};
use unanimo_dial::{HostAddresses, explain_certificate_error};
use unanimo_values::{error_chain, trim_secret};

use super::driver::{Cause, Driver};
use super::hosts::{count_hosts, first_success, host_name, split_hosts};
use super::passfile;
use super::quoting::identifier;
use super::sql::{Sql, TokioPostgres};
use crate::BoxError;
use crate::drivers::{REACHES_SERVER, UNSUPPORTED};
use crate::redact::secret_file;

/// Default timeouts, which the connection string can change. The operating system's defaults are minutes to
/// hours.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const UNACKNOWLEDGED_TIMEOUT: Duration = Duration::from_secs(30);

/// The overall timeout of a login, in multiples of `connect_timeout`. `tokio-postgres` applies
/// `connect_timeout` only to the TCP handshake, so a frozen server would block the login forever.
const TIMEOUTS_PER_LOGIN: u32 = 4;

/// With `target_session_attrs=read-write`, the time after which the next host is tried in parallel. Without
/// that setting the delay is `connect_timeout`, because a standby could otherwise win against a slow primary.
const NEXT_PRIMARY_DELAY: Duration = Duration::from_secs(1);

/// Timeout of each step that sets up a session or checks the server. It is long, because creating a table
/// waits for the disk.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Idle time before the first TCP keepalive probe of a connection, and the interval of the probes. They
/// detect a server whose machine or network has failed. Without them a commit would try one dead connection
/// of the pool after another, each until [`UNACKNOWLEDGED_TIMEOUT`].
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

const MIXED_HOSTS: &str = "the connection leads to a pooler, but an earlier one led directly to a server: list only servers or \
                           only poolers in the connection string";

/// Makes the server end a session whose client does not respond.
const KEEPALIVE: &str = "-c tcp_keepalives_idle=5 -c tcp_keepalives_interval=2 -c tcp_keepalives_count=3 -c tcp_user_timeout=15000";

/// The setting for the interval at which the server checks the connection to its client during a statement,
/// and its value in milliseconds.
pub const CLIENT_CHECK: (&str, &str) = ("client_connection_check_interval", "250");

/// No connection could be made.
#[derive(Debug, Error)]
pub enum ConnectionError {
    /// The server refuses the connection, or is unreachable.
    #[error("{}", error_chain(&**.0))]
    Server(#[from] BoxError),
    /// The server has no TLS, which the connection string requires.
    #[error(
        "the server does not support TLS. Enable it (`ssl = on`, with a certificate). Or add sslmode=disable to the connection \
         string: then anyone on the network path can read and change all data, and impersonate the server"
    )]
    WithoutTls,
    /// The server's certificate has a form that libpq accepts, but rustls does not.
    #[error(
        "the server's certificate is {kind}, which psql accepts, but rustls does not. Issue an X.509 \
         version 3 certificate with a subjectAltName and CA:FALSE"
    )]
    UnsupportedCertificate {
        /// The unsupported kind of certificate.
        kind: &'static str,
    },
    /// The file with the password cannot be read.
    #[error("cannot read the password from {file}: {source}")]
    PasswordFile {
        /// The configured path of the password file, unless it may be the password.
        file: String,
        /// Why reading the file failed.
        source: io::Error,
    },
    /// The server did not answer.
    #[error("the server did not answer within {within:?}")]
    TimedOut {
        /// The timeout.
        within: Duration,
    },
}

/// The server, and the settings of each connection to it.
#[derive(Clone)]
pub struct Target {
    config: Config,
    /// The role that prepares and ends all transactions, if it is not the user's default role.
    pub role: Option<String>,
    /// Read for each connection, so that a changed password needs no restart.
    password_file: Option<PathBuf>,
    /// libpq's password file, for connections that have no other password.
    pub passfile: Option<PathBuf>,
    /// Whether connections lead through a pooler, which may run each transaction in another session of the
    /// server.
    pub is_pooled: bool,
}

impl Target {
    /// Adds timeouts and TCP keepalive where `config` has none, so that a dead server is noticed.
    pub fn new(mut config: Config, role: Option<String>, password_file: Option<PathBuf>) -> Self {
        if config.get_connect_timeout().is_none() {
            config.connect_timeout(CONNECT_TIMEOUT);
        }
        if config.get_tcp_user_timeout().is_none() {
            config.tcp_user_timeout(UNACKNOWLEDGED_TIMEOUT);
        }
        if config.get_keepalives_idle() == Config::new().get_keepalives_idle() {
            config.keepalives_idle(KEEPALIVE_IDLE);
        }
        if config.get_keepalives_interval().is_none() {
            config.keepalives_interval(KEEPALIVE_INTERVAL);
        }
        Self {
            config,
            role,
            password_file,
            passfile: None,
            is_pooled: false,
        }
    }

    /// Opens the first connection, and detects whether it leads through a pooler.
    pub async fn connect_first(&mut self, driver: &TokioPostgres) -> Result<Sql, ConnectionError> {
        let mut config = self.config.clone();
        let options = config.get_options().unwrap_or_default();
        config.options(format!("{options} -c {REACHES_SERVER}=yes"));
        match self.open(driver, &config).await {
            Ok(mut sql) => {
                if reaches_server::<TokioPostgres>(&mut sql).await? {
                    if has_several_hosts(&config) {
                        // Keeps the option for later connections. If one of the hosts is a pooler, it usually
                        // refuses a connection with this option, and the client tries the next host.
                        self.config = config;
                    }
                    self.enable_warnings(&mut sql).await?;
                    self.set_role::<TokioPostgres>(&mut sql).await?;
                    return Ok(sql);
                }
            }
            Err(error) => {
                if !self.leads_to_pooler(driver, &config, &error).await {
                    return Err(error);
                }
            }
        }
        self.is_pooled = true;
        self.connect(driver).await
    }

    /// Makes this connection and later ones receive warnings: only a warning reveals a cancelled wait for the
    /// synchronous standbys.
    async fn enable_warnings(&mut self, first: &mut Sql) -> Result<(), ConnectionError> {
        let name = "client_min_messages";
        let set = format!(
            "select set_config('{name}', replace(current_setting('{name}'), 'error', 'warning'), false)"
        );
        let level = with_setup_timeout(TokioPostgres::run(first, &set))
            .await??
            .concat();
        let options = self.config.get_options().unwrap_or_default();
        self.config.options(format!("{options} -c {name}={level}"));
        Ok(())
    }

    /// Whether a pooler has refused the option in `config`. The combined error of several hosts has no
    /// `SQLSTATE`, so each host is retried separately.
    async fn leads_to_pooler(
        &self,
        driver: &TokioPostgres,
        config: &Config,
        error: &ConnectionError,
    ) -> bool {
        if is_unsupported(error) {
            return true;
        }
        if !has_several_hosts(config) {
            return false;
        }
        for host in split_hosts(config) {
            if let Err(error) = self.open(driver, &host).await
                && is_unsupported(&error)
            {
                return true;
            }
        }
        false
    }

    /// Makes the server detect within seconds that a client, its machine or its network has failed. With the
    /// default settings, an open transaction would keep its locks for hours. Applies to later connections,
    /// but not through a pooler, which has its own settings. Returns whether the server supports
    /// [`CLIENT_CHECK`].
    pub async fn enable_dead_client_detection(&mut self, first: &Sql) -> Result<bool, ConnectionError> {
        let (name, value) = CLIENT_CHECK;
        // Set only for this statement, because behind a pooler the setting would leak to other clients.
        let set = format!("select set_config('{name}', '{value}', true)");
        let checks_client = match with_setup_timeout(first.connection.rows(&set)).await? {
            Ok(_) => true,
            // PostgreSQL 13 lacks this setting, and some operating systems do not support it.
            Err(error) if error.as_db_error().is_some() => false,
            Err(error) => return Err(BoxError::from(error).into()),
        };
        if !self.is_pooled {
            let own = self.config.get_options().unwrap_or_default();
            let options = match checks_client {
                true => format!("{KEEPALIVE} -c {name}={value} {own}"),
                false => format!("{KEEPALIVE} {own}"),
            };
            self.config.options(options);
        }
        Ok(checks_client)
    }

    /// Opens a connection of the service's driver, and sets its role.
    pub async fn connect<D: Driver>(&self, driver: &D) -> Result<D::Connection, ConnectionError> {
        let mut connection = self.open(driver, &self.config).await?;
        // Skipped behind a pooler, because the role would leak to its other clients. `check_pooler` returns
        // an error if a role is configured.
        if !self.is_pooled {
            if has_several_hosts(&self.config) && !reaches_server::<D>(&mut connection).await? {
                return Err(BoxError::from(MIXED_HOSTS).into());
            }
            self.set_role::<D>(&mut connection).await?;
        }
        Ok(connection)
    }

    async fn set_role<D: Driver>(&self, connection: &mut D::Connection) -> Result<(), ConnectionError> {
        if let Some(role) = &self.role {
            let set = format!("set role {}", identifier(role));
            with_setup_timeout(D::run(connection, &set)).await??;
        }
        Ok(())
    }

    async fn open<D: Driver>(&self, driver: &D, config: &Config) -> Result<D::Connection, ConnectionError> {
        let config = self.with_password(config).await?;
        connect_to_any(&config, D::ACCEPTS_HOSTADDR, |host| async move {
            driver.connect(&self.for_host(host).await, self.is_pooled).await
        })
        .await
    }

    /// The settings for a new connection.
    pub async fn config(&self) -> Result<Config, ConnectionError> {
        self.with_password(&self.config).await
    }

    /// Completes the settings for one host with its line of the password file.
    pub(crate) async fn for_host(&self, mut host: Config) -> Config {
        if let Some(file) = &self.passfile {
            passfile::add_password(file, &mut host).await;
        }
        host
    }

    async fn with_password(&self, config: &Config) -> Result<Config, ConnectionError> {
        let mut config = config.clone();
        if let Some(file) = &self.password_file {
            let password = tokio::fs::read_to_string(file).await;
            let password = password.map_err(|source| ConnectionError::PasswordFile {
                file: secret_file(file),
                source,
            })?;
            config.password(trim_secret(&password));
        }
        Ok(config)
    }
}

/// Connects to the first host of the connection string that accepts the login. `connect` receives the
/// settings for one host, and with [`accepts_hostaddr`](Driver::ACCEPTS_HOSTADDR) for one of its addresses.
pub async fn connect_to_any<C, F: Future<Output = Result<C, BoxError>>>(
    config: &Config,
    accepts_hostaddr: bool,
    connect: impl Fn(Config) -> F,
) -> Result<C, ConnectionError> {
    let hosts = split_hosts(config);
    if let [host] = &hosts[..] {
        return connect_to_host(host.clone(), accepts_hostaddr, &connect).await;
    }
    let mut attempts = Vec::new();
    for host in hosts {
        let (name, login) = (
            host_name(&host),
            connect_to_host(host, accepts_hostaddr, &connect),
        );
        attempts.push(async move { login.await.map_err(|error| format!("{name}: {error}")) });
    }
    let delay = match config.get_target_session_attrs() {
        TargetSessionAttrs::ReadWrite => NEXT_PRIMARY_DELAY,
        _ => connect_timeout(config),
    };
    // Reports every host, because the error of a standby or of a stopped server would hide that of the
    // primary.
    let connected = first_success(attempts, delay).await;
    connected.map_err(|errors| BoxError::from(errors.join("; ")).into())
}

async fn connect_to_host<C, F: Future<Output = Result<C, BoxError>>>(
    host: Config,
    accepts_hostaddr: bool,
    connect: &impl Fn(Config) -> F,
) -> Result<C, ConnectionError> {
    let within = connect_timeout(&host).saturating_mul(TIMEOUTS_PER_LOGIN);
    let mut addresses = match (host.get_hosts(), host.get_hostaddrs()) {
        ([Host::Tcp(name)], []) if accepts_hostaddr => {
            HostAddresses::resolve(name).await.map_err(BoxError::from)?
        }
        _ => return log_in(within, connect(host)).await,
    };
    if host.get_load_balance_hosts() == LoadBalanceHosts::Random {
        addresses.shuffle();
    }
    let log_in_at = |address| {
        let mut host = host.clone();
        if let Some(address) = address {
            host.hostaddr(address);
        }
        log_in(within, connect(host))
    };
    // Tries the next address after any refusal: the server may be a standby, or still starting.
    addresses.connect(log_in_at, |_| false).await
}

/// Runs a login with a timeout, and classifies its error.
async fn log_in<C>(
    within: Duration,
    login: impl Future<Output = Result<C, BoxError>>,
) -> Result<C, ConnectionError> {
    let connected = timeout(within, login).await;
    let connected = connected.map_err(|_| ConnectionError::TimedOut { within })?;
    connected.map_err(|error| match unsupported_certificate(&error) {
        Some(kind) => ConnectionError::UnsupportedCertificate { kind },
        None if lacks_tls(&error) => ConnectionError::WithoutTls,
        None => {
            let ca_setting = "the connection string: sslrootcert=/path/root.pem";
            let explained = explain_certificate_error(&error_chain(&*error), ca_setting);
            explained.map_or(error, BoxError::from).into()
        }
    })
}

/// Runs a setup step, and times out after `SETUP_TIMEOUT`.
pub async fn with_setup_timeout<T>(step: impl Future<Output = T>) -> Result<T, ConnectionError> {
    let within = SETUP_TIMEOUT;
    timeout(within, step)
        .await
        .map_err(|_| ConnectionError::TimedOut { within })
}

fn connect_timeout(config: &Config) -> Duration {
    config.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT)
}

fn has_several_hosts(config: &Config) -> bool {
    count_hosts(config) > 1
}

/// Whether the startup option `REACHES_SERVER` has arrived at the server, which shows that the connection is
/// direct.
async fn reaches_server<D: Driver>(connection: &mut D::Connection) -> Result<bool, ConnectionError> {
    let read = format!("select current_setting('{REACHES_SERVER}', true)");
    Ok(with_setup_timeout(D::run(connection, &read)).await?? == ["yes"])
}

/// Whether the server has refused TLS, which `tokio-postgres` reports only by this text.
fn lacks_tls(error: &BoxError) -> bool {
    let cause = error
        .downcast_ref::<tokio_postgres::Error>()
        .and_then(|error| error.source());
    cause.is_some_and(|cause| cause.to_string() == "server does not support TLS")
}

/// The kind of certificate that the verifier has refused. rustls has no variants for these errors, so they
/// are recognised by their text.
fn unsupported_certificate(error: &BoxError) -> Option<&'static str> {
    let text = error_chain(&**error);
    let kinds = [
        ("UnsupportedCertVersion", "an X.509 version 1 certificate"),
        ("CaUsedAsEndEntity", "a CA certificate"),
    ];
    kinds
        .into_iter()
        .find_map(|(name, kind)| text.contains(name).then_some(kind))
}

/// Whether a pooler has refused an option. PgBouncer does so, unless it is configured to ignore the option.
fn is_unsupported(error: &ConnectionError) -> bool {
    let ConnectionError::Server(error) = error else {
        return false;
    };
    matches!(TokioPostgres::cause(&**error), Some(Cause::Server { code, .. })
        if UNSUPPORTED.contains(&&*code))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unanswered_login_times_out() {
        // The kernel completes the TCP handshake, although the listener never accepts.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!(
            "postgres://a@{}/shop?sslmode=disable",
            listener.local_addr().unwrap()
        );
        let mut config: Config = url.parse().unwrap();
        config.connect_timeout(Duration::from_millis(50));
        let (target, driver) = (Target::new(config, None, None), TokioPostgres::new(None).unwrap());
        let connected = tokio::time::timeout(Duration::from_secs(30), target.connect(&driver)).await;
        assert!(connected.unwrap().is_err());
    }

    #[tokio::test]
    async fn a_driver_that_accepts_hostaddr_gets_the_name_and_one_address() {
        for (text, accepts_hostaddr, expected) in [
            ("host=localhost", true, 1),
            ("host=localhost", false, 0),
            ("host=localhost hostaddr=127.0.0.2", true, 1),
            ("host=/run", true, 0),
        ] {
            let config: Config = text.parse().unwrap();
            let given = connect_to_any(&config, accepts_hostaddr, async |host| Ok(host))
                .await
                .unwrap();
            assert_eq!(
                (given.get_hosts(), given.get_hostaddrs().len()),
                (config.get_hosts(), expected),
                "{text}"
            );
        }
    }

    #[test]
    fn tcp_keepalives_have_overridable_defaults() {
        let own = "host=db keepalives_idle=60 keepalives_interval=20";
        let seconds = Duration::from_secs;
        for (text, idle, interval) in [
            ("host=db", KEEPALIVE_IDLE, KEEPALIVE_INTERVAL),
            (own, seconds(60), seconds(20)),
        ] {
            let config = Target::new(text.parse().unwrap(), None, None).config;
            assert_eq!(config.get_keepalives_idle(), idle, "{text}");
            assert_eq!(config.get_keepalives_interval(), Some(interval), "{text}");
        }
    }
}
