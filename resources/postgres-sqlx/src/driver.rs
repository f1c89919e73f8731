//! Implements the driver interface of `unanimo-postgres` for sqlx. The adapters for both versions of sqlx
//! share this file.

use std::error::Error;

use sqlx::error::DatabaseError;
use sqlx::postgres::{PgConnectOptions, PgDatabaseError};
use sqlx::{ConnectOptions as _, Connection as _, Executor as _, PgConnection, Row as _};
use tokio::time::timeout;
use unanimo_postgres::tokio_postgres::Config;
use unanimo_postgres::tokio_postgres::config::{ChannelBinding, TargetSessionAttrs};
use unanimo_postgres::{BoxError, Cause, ClientCertificate, Driver, TlsError, Trust, urls};
use unanimo_sql::postgres::tls::{read_key_pair, read_root_pem};

use crate::version::{VERIFIES_HOSTADDR, parse, simple_query};

/// sqlx, as the driver of a [`PostgresManager`](unanimo_postgres::PostgresManager).
pub struct Sqlx {
    trust: Option<Trust>,
    client_certificate: Option<ClientCertificate>,
}

impl Driver for Sqlx {
    type Connection = PgConnection;

    const ACCEPTS_HOSTADDR: bool = !VERIFIES_HOSTADDR;

    fn new(trust: Option<&Trust>) -> Result<Self, TlsError> {
        let trust = trust.cloned();
        Ok(Self {
            trust,
            client_certificate: None,
        })
    }

    fn with_client_certificate(mut self, certificate: &ClientCertificate) -> Result<Self, TlsError> {
        self.client_certificate = Some(certificate.clone());
        Ok(self)
    }

    async fn connect(&self, config: &Config, _: bool) -> Result<PgConnection, BoxError> {
        // sqlx trusts the system's CAs besides the given ones, so without a check of the name any public
        // certificate would pass.
        let trust = self.trust.clone().map(|trust| match trust {
            Trust::Issuer(roots) => Trust::IssuerAndName(roots),
            other => other,
        });
        // sqlx ignores `channel_binding=require`, so the setting is accepted only if a verified certificate
        // authenticates the server.
        let is_verified = matches!(trust, Some(Trust::IssuerAndName(_)));
        if config.get_channel_binding() == ChannelBinding::Require && !is_verified {
            return Err("sqlx does not support channel binding: add sslmode=verify-full, or remove channel_binding=require".into());
        }
        // sqlx adds `PGOPTIONS` to the `options` of the connection string, whereas these replace it on the
        // library's own connections, which would then use other tables. The server accepts a setting's name
        // in any case, and with hyphens.
        let options = std::env::var("PGOPTIONS").unwrap_or_default();
        if !config.get_options().unwrap_or_default().contains(&options)
            && options
                .to_ascii_lowercase()
                .replace('-', "_")
                .contains("search_path")
        {
            return Err("only some connections would use the search_path in PGOPTIONS: move it to `options` in the connection string".into());
        }
        let mut failure: BoxError = "the connection string names no host".into();
        // Reads the files here, because sqlx would skip a PEM block that follows a byte order mark.
        let roots = read_root_pem(trust.as_ref()).await?;
        let key_pair = read_key_pair(self.client_certificate.as_ref()).await?;
        let with_files = |mut options: PgConnectOptions| {
            // An empty list replaces `PGSSLROOTCERT`, whose value `system` sqlx would take for a file.
            if is_verified {
                options = options.ssl_root_cert_from_pem(roots.clone().unwrap_or_default());
            }
            if let Some(pair) = &key_pair {
                options = options
                    .ssl_client_cert_from_pem(&pair.chain_pem)
                    .ssl_client_key_from_pem(&pair.key_pem);
            }
            options
        };
        for url in urls(config, trust.as_ref()) {
            let connected = match parse(&url) {
                Ok(options) => connect_to(with_files(options), config).await,
                Err(error) => Err(error),
            };
            match connected {
                Ok(connection) => return Ok(connection),
                Err(error) => failure = error,
            }
        }
        if !failure.to_string().contains("not valid for name") {
            return Err(failure);
        }
        let remedy = if VERIFIES_HOSTADDR && !config.get_hostaddrs().is_empty() {
            "this version of sqlx checks the certificate against hostaddr instead of host: set host to a name in the server's \
             certificate, and remove hostaddr"
        } else if trust != self.trust {
            "with sqlx this sslmode also checks the host name: connect by a name in the server's certificate"
        } else {
            return Err(failure);
        };
        Err(format!("{failure}; {remedy}").into())
    }

    fn is_closed(connection: &PgConnection) -> bool {
        // A failed or dropped `begin` lowers sqlx's transaction depth, which `connect_to` has set to one. The
        // next `begin` on this connection would then not create a savepoint.
        !connection.is_in_transaction()
    }

    async fn forget_statements(connection: &mut PgConnection) -> Result<(), BoxError> {
        Ok(connection.clear_cached_statements().await?)
    }

    async fn run(connection: &mut PgConnection, statements: &str) -> Result<Vec<String>, BoxError> {
        let rows = connection.fetch_all(simple_query(statements)).await?;
        let Some(row) = rows.last() else {
            return Ok(Vec::new());
        };
        // `as_str` fails for null, which is returned as an empty text.
        let text = |column: usize| -> Result<String, BoxError> {
            Ok(row.try_get_raw(column)?.as_str().unwrap_or_default().to_owned())
        };
        (0..row.len()).map(text).collect()
    }

    fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<Cause<'a>> {
        if let Some(refusal) = database_error(error) {
            return Some(Cause::Server {
                code: refusal.code().unwrap_or_default(),
                message: refusal.message(),
                table: refusal.table(),
            });
        }
        match error.downcast_ref::<sqlx::Error>()? {
            // The statement was never sent, and a retry would fail again.
            sqlx::Error::Protocol(message) if message.contains("too many arguments") => None,
            sqlx::Error::Io(_) | sqlx::Error::Tls(_) | sqlx::Error::Protocol(_) => Some(Cause::Connection),
            _ => None,
        }
    }

    fn routine<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a str> {
        database_error(error)?
            .try_downcast_ref::<PgDatabaseError>()?
            .routine()
    }
}

/// Finds the server's error, either bare or inside an `sqlx::Error`. Wrappers such as `anyhow` and
/// `#[error(transparent)]` expose only the bare error.
fn database_error<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn DatabaseError + 'static)> {
    let bare = error.downcast_ref::<Box<dyn DatabaseError>>().map(Box::as_ref);
    bare.or_else(|| error.downcast_ref::<sqlx::Error>()?.as_database_error())
}

/// Connects to a single host.
async fn connect_to(options: PgConnectOptions, config: &Config) -> Result<PgConnection, BoxError> {
    let mut connection = match config.get_connect_timeout() {
        Some(within) => {
            let connected = timeout(*within, options.connect()).await;
            connected.map_err(|_| format!("the server did not answer within {within:?}"))??
        }
        None => options.connect().await?,
    };
    let wanted = match config.get_target_session_attrs() {
        TargetSessionAttrs::ReadWrite => Some("off"),
        TargetSessionAttrs::ReadOnly => Some("on"),
        _ => None,
    };
    if let Some(wanted) = wanted {
        let is_read_only = Sqlx::run(&mut connection, "show transaction_read_only").await?;
        if is_read_only != [wanted] {
            return Err("the server does not satisfy the connection string's target_session_attrs".into());
        }
    }
    // Makes an operation's `begin` create a savepoint. Otherwise its commit would end the branch's
    // transaction.
    unanimo_sql::Connection::nest_transactions(&mut connection).await?;
    Ok(connection)
}
