//! Opens connections to a service's database for the project's other crates.

use std::path::{Path, PathBuf};

use mysql_async::Conn;

use crate::connections::connection::{ConnectionError, Target};
use crate::manager::{ConnectError, parse};

/// Enables autocommit, whatever the server's default is. Lets the server end the transaction of a client whose machine or network has
/// failed, which would otherwise keep its locks until a TCP timeout, for hours.
const SETTINGS: &str = "set autocommit = 1, \
     idle_transaction_timeout = if(@@idle_transaction_timeout = 0, 300, @@idle_transaction_timeout)";

/// Connects like a participant: with TLS to remote servers, and with the current password.
#[doc(hidden)]
pub struct Connector {
    target: Target,
}

impl Connector {
    /// Parses the connection string.
    pub fn new(
        url: &str,
        issuers: Option<&Path>,
        password_file: Option<PathBuf>,
    ) -> Result<Self, ConnectError> {
        let (target, _) = parse(url, issuers, password_file)?;
        Ok(Self { target })
    }

    /// A new connection with autocommit.
    pub async fn connect(&self) -> Result<Conn, ConnectionError> {
        self.target.connect_with(SETTINGS).await
    }
}
