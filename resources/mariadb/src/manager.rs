//! Connects to a server, checks it, and makes it a resource manager: with reservations or with XA.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mysql_async::Opts;
use thiserror::Error;
use unanimo_core::error_chain;
use unanimo_participant::ParticipantOptions;
use unanimo_participant::database::pool_size;

use crate::branch::database::{Database, Promises};
use crate::checks::{ServerError, check, check_xa, with_check_timeout};
use crate::connections::connection::{ConnectionError, Target};
use crate::connections::tls::{TlsError, tls};
use crate::connections::tls_files::split_url;
use crate::names::{Incarnation, Names};
use crate::options::MariaDbOptions;
use crate::reservation::{Reservation, Reservations};
use crate::sweep::spawn_sweeps;
use crate::xa::Xa;
use crate::xa_branch::XaBranches;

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
    /// XA was requested for a participant without a data folder. Such a participant shares its journal with other processes through the
    /// database, but they could not read a record in a prepared XA branch, whose changes are invisible until the decision.
    #[error(
        "XA needs a participant with a data folder: configure one (ParticipantOptions::new), or use MariaDb::reservation"
    )]
    XaWithoutFolder,
}

/// A MariaDB or MySQL server that can keep the promises of a participant. Two methods turn it into the participant's resource manager.
///
/// | | [`reservation`](Self::reservation) | [`xa`](Self::xa) |
/// |---|---|---|
/// | the service provides | three methods: reserve, confirm, cancel | its SQL |
/// | rows are locked | for the duration of a method | until the decision |
/// | interactive transactions | no | yes |
/// | without a data folder | yes | no |
/// | Galera | yes | no |
pub struct MariaDb {
    options: MariaDbOptions,
    names: Names,
    target: Arc<Target>,
}

/// Parses a connection string. Also returns the name of the database.
pub(crate) fn parse(
    url: &str,
    issuers: Option<&Path>,
    password_file: Option<PathBuf>,
) -> Result<(Target, String), ConnectError> {
    let url = match url.strip_prefix("mariadb:") {
        Some(rest) => format!("mysql:{rest}"),
        None => url.to_owned(),
    };
    let (url, files) = split_url(&url).map_err(TlsError::from)?;
    let opts = Opts::from_url(&url).map_err(|error| match url.split_once('?') {
        // The driver's error would quote the rest of the password as an unknown setting.
        Some((_, settings)) if settings.contains('@') => ConnectError::UnescapedPassword,
        _ => error.into(),
    })?;
    let database = opts.db_name().filter(|name| !name.is_empty());
    let database = database.ok_or(ConnectError::NoDatabase)?.to_owned();
    let issuers = issuers.or(files.issuers.as_deref()).map(Path::to_owned);
    let tls = tls(&opts, &url, issuers.as_deref(), &files)?;
    let target = Target::new(opts, tls, issuers, files.client_certificate, password_file);
    Ok((target, database))
}

impl MariaDb {
    /// Connects, and checks that the server can keep the promises of the participant with these options.
    ///
    /// # Errors
    ///
    /// [`ConnectError`] has the remedy for each wrong setting.
    pub async fn connect(
        url: impl Into<String>,
        participant: &ParticipantOptions,
    ) -> Result<Self, ConnectError> {
        Self::connect_with(MariaDbOptions::new(url, participant)).await
    }

    /// Like [`connect`](Self::connect), with all options.
    ///
    /// # Errors
    ///
    /// As [`connect`](Self::connect).
    pub async fn connect_with(mut options: MariaDbOptions) -> Result<Self, ConnectError> {
        options.connections = pool_size(options.connections);
        options.finishing_connections = pool_size(options.finishing_connections);
        let (target, database) = parse(
            &options.url,
            options.issuers.as_deref(),
            options.password_file.clone(),
        )?;
        let target = Arc::new(target);
        let mut connection = target.connect().await?;
        let connections = options.max_connections();
        let flavor = with_check_timeout(check(&mut connection, connections, options.shares_journal)).await?;
        let names = Names {
            cluster: options.cluster.clone(),
            participant: options.participant.clone(),
            database,
            incarnation: Incarnation::random(),
            shares_journal: options.shares_journal,
            flavor,
        };
        Ok(Self {
            options,
            names,
            target,
        })
    }

    /// The resource manager of a service that makes a reservation for each operation, and confirms or cancels it after the decision.
    #[must_use]
    pub fn reservation<R: Reservation>(self, service: R) -> Reservations<R> {
        tracing::info!(
            participant = %self.names.participant,
            "participant with reservations; arbitrary SQL and interactive transactions need MariaDb::xa"
        );
        let database = Arc::new(Database::new(
            &self.options,
            self.names,
            self.target,
            Promises::Reserved,
        ));
        spawn_sweeps(&database, self.options.sweep_pause);
        Reservations::new(database, service)
    }

    /// The resource manager of a service whose SQL runs in XA transactions. Without [`Xa::operation`] it only joins interactive
    /// transactions.
    ///
    /// # Errors
    ///
    /// The server belongs to a Galera cluster, which does not support XA; a user of MySQL lacks the privilege `XA_RECOVER_ADMIN`; or the
    /// participant has no data folder.
    pub async fn xa(self) -> Result<Xa, ConnectError> {
        if self.names.shares_journal {
            return Err(ConnectError::XaWithoutFolder);
        }
        with_check_timeout(check_xa(&mut self.target.connect().await?, self.names.flavor)).await?;
        let database = Database::new(&self.options, self.names, self.target, Promises::Prepared);
        let branches = Arc::new(XaBranches::new(Arc::new(database)));
        spawn_sweeps(&branches, self.options.sweep_pause);
        Ok(Xa::new(branches))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_with_a_question_mark_is_not_quoted() {
        for settings in ["", "?ssl_cert=/a&ssl_key=/b"] {
            let url = format!("mariadb://a:12?secret@db/shop{settings}");
            let error = error_chain(&parse(&url, None, None).err().unwrap());
            assert!(!error.contains("secret") && error.contains("%3F"), "{error}");
        }
        assert!(parse("mariadb://a@localhost/shop?socket=/run/mariadb@shop", None, None).is_ok());
    }
}
