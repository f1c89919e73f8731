//! A private database server whose product is chosen at run time.

use std::fmt;
use std::path::Path;

use super::mariadb::{Flavor, MariaDbServer};
use super::postgres::PostgresServer;
use super::server::{Product, Server};
use crate::{ServerError, SharedServer};

/// A database product. It is displayed as command lines name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseProduct {
    /// PostgreSQL.
    Postgres,
    /// MariaDB.
    MariaDb,
    /// MySQL.
    MySql,
}

impl From<Flavor> for DatabaseProduct {
    fn from(flavor: Flavor) -> Self {
        match flavor {
            Flavor::MariaDb => Self::MariaDb,
            Flavor::MySql => Self::MySql,
        }
    }
}

impl fmt::Display for DatabaseProduct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Postgres => "postgres",
            Self::MariaDb => "mariadb",
            Self::MySql => "mysql",
        })
    }
}

/// A server of any [`DatabaseProduct`]. Dropping the last clone ends it, and leaves its folder.
#[derive(Clone, Debug)]
pub struct DatabaseServer {
    /// The server's product.
    pub product: DatabaseProduct,
    /// The connection string for the database that a new server has, as the superuser.
    pub url: String,
    /// The address `host:port`.
    pub address: String,
    /// The id of the server's process, until it is restarted.
    pub process: Option<u32>,
    /// Kills and restarts the server.
    pub shared: SharedServer,
}

impl DatabaseServer {
    /// Creates a server in this folder, which must not exist, and starts it. Blocks for a few seconds.
    pub fn start(
        product: DatabaseProduct,
        folder: &Path,
        settings: &[(&str, &str)],
    ) -> Result<Self, ServerError> {
        let flavor = match product {
            DatabaseProduct::Postgres => {
                let server = PostgresServer::start(folder, settings)?;
                return Ok(Self::new(product, server.url("postgres"), server));
            }
            DatabaseProduct::MariaDb => Flavor::MariaDb,
            DatabaseProduct::MySql => Flavor::MySql,
        };
        let server = MariaDbServer::start_as(flavor, folder, settings)?;
        Ok(Self::new(product, server.url("main"), server))
    }

    fn new(product: DatabaseProduct, url: String, server: Server<impl Product + Send + 'static>) -> Self {
        Self {
            product,
            url,
            address: server.address(),
            process: server.process(),
            shared: server.into(),
        }
    }
}
