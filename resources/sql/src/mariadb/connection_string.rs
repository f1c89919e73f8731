//! Connection strings: `mariadb://user@host/database`, or the same with `mysql://`.

use std::path::{Path, PathBuf};

use mysql_async::{Opts, OptsBuilder, UrlError};
use thiserror::Error;
use unanimo_values::{URL_ESCAPES, error_chain, has_late_at_sign};

use super::server_error::ServerError;
use super::target::{ConnectionError, Target};
use super::tls::{TlsError, tls};
use super::tls_files::split_url;
use super::url_settings::{DriverUrl, KNOWN_SETTINGS, RefusedSetting, split_query, translate};
use crate::spelling::{MYSQL_FORM, SpellingError, has_password, recognize};
use crate::sql::Dialect;

/// The database cannot be used.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// The connection string is wrong.
    #[error("cannot parse the connection string ({}): write {MYSQL_FORM}; {URL_ESCAPES}", error_chain(.0))]
    Url(#[from] mysql_async::UrlError),
    /// The connection string is in quotes, or has the form of another driver.
    #[error(transparent)]
    Spelling(#[from] SpellingError),
    /// The connection string is not for this database, or its password is not where it belongs.
    #[error("cannot parse the connection string: write {MYSQL_FORM}; {URL_ESCAPES}")]
    Form,
    /// A setting of the connection string is unknown. Its name may be a part of the password.
    #[error("setting number {number} of the connection string {KNOWN_SETTINGS}")]
    UnknownSetting {
        /// Its position after the question mark, from 1.
        number: usize,
    },
    /// A setting of the connection string asks for something that the library does not do.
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
    let (Dialect::MariaDb, given) = recognize(url)? else {
        return Err(ConnectError::Form);
    };
    check_separators(&given)?;
    let (url, files) = split_url(&given).map_err(TlsError::from)?;
    let issuers = issuers.or(files.issuers.as_deref()).map(Path::to_owned);
    let DriverUrl {
        url,
        connect_timeout,
        setup,
    } = translate(&url, issuers.is_some())
        .map_err(|RefusedSetting { name, remedy }| ConnectError::Setting { name, remedy })?;
    let opts = Opts::from_url(&url).map_err(|error| explain(error, &given))?;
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

/// Refuses a URL in which the driver would take a part of the password for the host, the database or a
/// setting's value, which later errors quote.
fn check_separators(url: &str) -> Result<(), ConnectError> {
    let (base, _) = split_query(url).unwrap_or((url, ""));
    let after_credentials = base.rfind('@').map_or(url, |at| &url[at..]);
    match has_late_at_sign(base) || has_password(after_credentials) {
        true => Err(ConnectError::Form),
        false => Ok(()),
    }
}

/// Replaces those errors of the driver that quote a part of the URL.
fn explain(error: UrlError, url: &str) -> ConnectError {
    let (_, query) = split_query(url).unwrap_or_default();
    match error {
        UrlError::UnknownParameter { param } if !query.contains('@') => {
            let mut settings = query.split('&').filter(|setting| !setting.is_empty());
            let index = settings.position(|setting| setting.split('=').next() == Some(&param));
            index.map_or(ConnectError::Form, |index| ConnectError::UnknownSetting {
                number: index + 1,
            })
        }
        UrlError::UnknownParameter { .. } => ConnectError::Form,
        UrlError::InvalidParamValue { param, .. } => ConnectError::Setting {
            name: param,
            remedy: "has an invalid value: see the documentation of mysql_async",
        },
        error => error.into(),
    }
}
