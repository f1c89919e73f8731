//! The interface to the driver that a service uses for its SQL. All other code is independent of the driver.

use std::borrow::Cow;
use std::error::Error;

use futures::future::BoxFuture;
use tokio_postgres::Config;
use unanimo_dial::ClientCertificate;
use unanimo_values::TransactionId;

use super::connection_string::{ConnectionString, Trust};
use super::tls::TlsError;
use crate::BoxError;

/// A PostgreSQL driver. The library opens, prepares and rolls back the SQL transaction of an operation on the
/// driver's own connection, so that a service can use the driver of its choice.
pub trait Driver: Sized + Send + Sync + 'static {
    /// A connection, which operations receive with an open SQL transaction. Dropping it closes the
    /// connection.
    type Connection: Send + 'static;

    /// Whether [`run`](Self::run) fails if the server warns that a commit's wait for the synchronous standbys
    /// was cancelled. If not, and the server has such standbys, the library confirms each commit with a
    /// second one on a connection of its own.
    const DETECTS_CANCELLED_WAITS: bool = false;

    /// Whether [`connect`](Self::connect) dials `hostaddr`, and uses `host` for TLS. If so, the library
    /// resolves host names, so that neither a slow name server nor an unreachable first address prevents
    /// logins.
    const ACCEPTS_HOSTADDR: bool = false;

    /// Creates a driver that verifies server certificates according to `trust`. Without `trust`, connections
    /// are not encrypted.
    ///
    /// # Errors
    ///
    /// The CA certificates cannot be used.
    fn new(trust: Option<&Trust>) -> Result<Self, TlsError>;

    /// Makes the driver present this certificate, which it reads for each new connection.
    ///
    /// # Errors
    ///
    /// The driver has no client certificates, as in the default implementation. It may also report unusable
    /// files here, or leave that to [`connect`](Self::connect).
    fn with_client_certificate(self, _certificate: &ClientCertificate) -> Result<Self, TlsError> {
        Err(TlsError::NoClientCertificates)
    }

    /// Connects to the first host of the connection string that satisfies its `target_session_attrs`. With
    /// `is_pooled`, a connection pooler may run each transaction in another session of the server, which
    /// lacks earlier prepared statements.
    fn connect(
        &self,
        config: &Config,
        is_pooled: bool,
    ) -> impl Future<Output = Result<Self::Connection, BoxError>> + Send;

    /// Whether the driver knows that the connection is closed, or cannot be used for another transaction. A
    /// driver that detects this only with the next statement returns false.
    fn is_closed(connection: &Self::Connection) -> bool;

    /// Clears the driver's caches of prepared statements and types. Called when a connection through a pooler
    /// has begun a transaction, because the session has no prepared statements, and after some rollbacks,
    /// because a migration may have outdated the caches. The default is for drivers without a cache.
    fn forget_statements(
        _connection: &mut Self::Connection,
    ) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }

    /// Runs statements without parameters as one simple query. Returns the columns of the last row in the
    /// server's text format, empty for null.
    fn run(
        connection: &mut Self::Connection,
        statements: &str,
    ) -> impl Future<Output = Result<Vec<String>, BoxError>> + Send;

    /// Like [`run`](Self::run), for a driver that pipelines: sends the statements at once, so that later ones
    /// can follow before the reply. None, as in the default implementation, if it has sent nothing.
    fn send(_connection: &Self::Connection, _statements: &str) -> Option<PendingReply> {
        None
    }

    /// Classifies an error. None if neither the server nor the connection has caused it, or if it is not from
    /// this driver.
    fn cause<'a>(error: &'a (dyn Error + 'static)) -> Option<Cause<'a>>;

    /// The name of the server routine that reported an error. The library uses it to recognise a cached
    /// statement that a migration has invalidated, because this error shares its `SQLSTATE` with permanent
    /// errors. With the default implementation, such a statement causes a final No instead of a retryable
    /// one.
    fn routine<'a>(_error: &'a (dyn Error + 'static)) -> Option<&'a str> {
        None
    }

    /// Called when the connection has opened the SQL transaction of a branch. For drivers that pass the
    /// transaction's id to operations.
    fn begun(_connection: &mut Self::Connection, _transaction: TransactionId) {}

    /// The server's error that has aborted the SQL transaction, if the driver knows it. An operation with
    /// pipelined statements may return the error of a later one, "current transaction is aborted", which does
    /// not show whether a retry may succeed.
    fn take_abort_cause(_connection: &mut Self::Connection) -> Option<BoxError> {
        None
    }

    /// Announces [`has_written`](Self::has_written) for the open SQL transaction. Without this call the driver
    /// should spend nothing on the answer.
    fn watch_writes(_connection: &mut Self::Connection) {}

    /// Whether the driver knows that the SQL transaction has made changes, and that no statement has failed.
    /// If it returns false, the library asks the server, which costs a round trip.
    fn has_written(_connection: &Self::Connection) -> bool {
        false
    }
}

/// The reply to [`Driver::send`]. It has to be polled along with later statements, whose replies it may block.
pub type PendingReply = BoxFuture<'static, Result<Vec<String>, BoxError>>;

/// A driver with the TLS settings of a connection string.
pub fn create_driver<D: Driver>(settings: &ConnectionString) -> Result<D, TlsError> {
    let driver = D::new(settings.trust.as_ref())?;
    match &settings.client_certificate {
        Some(certificate) => driver.with_client_certificate(certificate),
        None => Ok(driver),
    }
}

/// The cause of an error of a driver.
#[derive(Clone, Debug)]
pub enum Cause<'a> {
    /// The server refused a statement.
    Server {
        /// The `SQLSTATE`.
        code: Cow<'a, str>,
        /// The message, without details.
        message: &'a str,
        /// The table that the message is about.
        table: Option<&'a str>,
    },
    /// The connection is lost.
    Connection,
}
