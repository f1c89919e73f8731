//! The service's database, which is named by its URL.

use std::path::PathBuf;

use clap::Args;
use unanimo_messages::{BoxError, Dialect, RelayOptions, recognize_database};

#[derive(Args)]
pub(crate) struct DatabaseArguments {
    /// The service's database: postgres://USER@HOST/DATABASE or mariadb://USER@HOST/DATABASE. Other users of
    /// the machine can see arguments, so if the URL contains a password, put it in the environment variable
    /// UNANIMO_DATABASE instead.
    #[arg(long, global = true, value_name = "URL")]
    database: Option<String>,
    /// A file with the database's password. It is read for each connection.
    #[arg(long, global = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// A file with the trusted CA certificates (PEM), for MariaDB. For PostgreSQL, set sslrootcert in the URL
    /// instead.
    #[arg(long, global = true, value_name = "FILE")]
    issuers: Option<PathBuf>,
}

impl DatabaseArguments {
    /// The options with which a relay of the service `source` connects.
    pub(crate) fn options(self, source: &str) -> Result<(Dialect, RelayOptions), BoxError> {
        let url = url(self.database, "database", "UNANIMO_DATABASE")?;
        let (dialect, _) = recognize_database(&url)?;
        if dialect == Dialect::Postgres && self.issuers.is_some() {
            return Err("--issuers requires MariaDB: add sslrootcert=FILE to PostgreSQL's URL".into());
        }
        let mut options = RelayOptions::new(url, source);
        options.password_file = self.password_file;
        options.issuers = self.issuers;
        Ok((dialect, options))
    }
}

/// The URL from an argument, or from an environment variable.
pub(crate) fn url(argument: Option<String>, name: &str, variable: &str) -> Result<String, BoxError> {
    let url = argument
        .or_else(|| std::env::var(variable).ok())
        .filter(|url| !url.is_empty());
    url.ok_or_else(|| {
        format!("specify the {name} with --{name} URL, or in the environment variable {variable}").into()
    })
}
