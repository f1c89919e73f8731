//! Opens connections to a service's database, for relays, consumers and the HTTP layer.

use std::path::PathBuf;

use thiserror::Error;

use super::connection_string::{ConnectionString, UrlError};
use super::driver::create_driver;
use super::replication::Replication;
use super::server_error::ServerError;
use super::sql::{Sql, TokioPostgres};
use super::target::{ConnectionError, Target, connect_to_any};
use super::tls::TlsError;

/// The database cannot be used.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// The connection string is wrong.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// The CA certificates or the client certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The server cannot be reached, or refuses the connection.
    #[error("cannot connect to PostgreSQL: {0}")]
    Connection(#[from] ConnectionError),
    /// A startup check of the server has failed.
    #[error(transparent)]
    Server(#[from] ServerError),
}

/// Connects like a participant: with the TLS settings of the connection string, the current password, and
/// keepalive settings that make the server end the transactions of dead clients.
pub struct Connector {
    driver: TokioPostgres,
    target: Target,
}

impl Connector {
    /// Parses the connection string, and opens a first connection. All connections have this
    /// `application_name`.
    pub async fn new(
        url: &str,
        password_file: Option<PathBuf>,
        application: &str,
    ) -> Result<Self, ConnectError> {
        let settings = ConnectionString::parse(url)?;
        let driver = create_driver(&settings)?;
        let mut config = settings.config;
        config.application_name(application);
        let mut target = Target::new(config, None, password_file);
        target.passfile = settings.passfile;
        let first = target.connect_first(&driver).await?;
        target.enable_dead_client_detection(&first).await?;
        Ok(Self { driver, target })
    }

    /// Whether the server is behind a pooler, which may run each transaction of a connection in another
    /// session.
    pub fn is_pooled(&self) -> bool {
        self.target.is_pooled
    }

    /// A new connection, without a transaction.
    pub async fn connect(&self) -> Result<Sql, ConnectionError> {
        self.target.connect(&self.driver).await
    }

    /// Opens a replication session. The user needs the attribute `REPLICATION`.
    pub async fn replicate(&self) -> Result<Replication, ConnectionError> {
        let config = self.target.config().await?;
        let tls = self.driver.tls().await?;
        let tls = tls.as_ref();
        connect_to_any(&config, true, |host| async move {
            Replication::connect(&self.target.for_host(host).await, tls).await
        })
        .await
    }
}
