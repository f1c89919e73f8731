//! Connection strings: `mariadb://user@host/database`, or the same with `mysql://`.

use std::path::{Path, PathBuf};

use mysql_async::{Opts, OptsBuilder, UrlError};
use thiserror::Error;
use unanimo_core::error_chain;

use super::server_error::ServerError;
use super::target::{ConnectionError, Target};
use super::tls::{TlsError, tls};
use super::tls_files::split_url;
use super::url_settings::{DriverUrl, KNOWN_SETTINGS, translate};

/// The database cannot be used.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// The connection string is wrong.
    #[error("cannot parse the connection string: {}", error_chain(.0))]
    Url(#[from] mysql_async::UrlError),
    /// The connection string cannot be parsed, probably because its password contains a question mark.
    #[error(
        "cannot parse the connection string, which has an @ after a question mark: write %3F for a question mark in a password"
    )]
    UnescapedPassword,
    /// A setting of the connection string is unknown, or asks for something that the library does not do.
    #[error("the connection string's setting {name} {remedy}")]
    Setting {
        /// The setting's name.
        name: String,
        /// What is wrong with it, and what to write instead.
        remedy: &'static str,
    },
    /// The connection string has no database.
    #[error("the connection string names no database: mariadb://user@host/DATABASE")]
    NoDatabase,
    /// The CA certificates or the client certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The server cannot be reached, or refuses the connection.
    #[error("cannot connect to MariaDB: {0}")]
    Connection(#[from] ConnectionError),
    /// The start check has failed, or has found an unsuitable version, setting or privilege.
    #[error(transparent)]
    Server(#[from] ServerError),
    /// XA was requested for a participant without a data folder. Such a participant shares its journal with
    /// other processes through the database, but they could not read a record in a prepared XA branch, whose
    /// changes are invisible until the decision.
    #[error(
        "XA needs a participant with a data folder: configure one (ParticipantOptions::new), or use MariaDb::reservation"
    )]
    XaWithoutFolder,
}

/// Parses a connection string. Also returns the name of the database.
pub fn parse(
    url: &str,
    issuers: Option<&Path>,
    password_file: Option<PathBuf>,
) -> Result<(Target, String), ConnectError> {
    let url = match url.strip_prefix("mariadb:") {
        Some(rest) => format!("mysql:{rest}"),
        None => url.to_owned(),
    };
    let (url, files) = split_url(&url).map_err(TlsError::from)?;
    let issuers = issuers.or(files.issuers.as_deref()).map(Path::to_owned);
    let DriverUrl {
        url,
        connect_timeout,
        setup,
    } = translate(&url, issuers.is_some())?;
    let opts = Opts::from_url(&url).map_err(|error| match (url.split_once('?'), error) {
        // The driver's error would quote the rest of the password as an unknown setting.
        (Some((_, settings)), _) if settings.contains('@') => ConnectError::UnescapedPassword,
        (_, UrlError::UnknownParameter { param }) => ConnectError::Setting {
            name: param,
            remedy: KNOWN_SETTINGS,
        },
        (_, error) => error.into(),
    })?;
    let database = opts.db_name().filter(|name| !name.is_empty());
    let database = database.ok_or(ConnectError::NoDatabase)?.to_owned();
    let tls = tls(&opts, &url, issuers.as_deref(), &files)?;
    let opts = OptsBuilder::from_opts(opts).setup(setup).into();
    let target = Target::new(
        opts,
        tls,
        issuers,
        files.client_certificate,
        password_file,
        connect_timeout,
    );
    Ok((target, database))
}
