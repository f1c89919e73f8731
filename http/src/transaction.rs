//! The SQL transaction of a request, which the layer lends to the handler.

use std::any::type_name;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Weak};

use axum::extract::FromRequestParts;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{Extensions, StatusCode};
use thiserror::Error;
use tokio::sync::{Mutex, OwnedMutexGuard};
use unanimo_messages::Connection;
use unanimo_sql::loan::Loan;
use unanimo_trace::LogLimiter;

/// The SQL transaction of a request. The handler's changes are committed together with the response, or not
/// at all.
///
/// It is an extractor for axum, and gives access to the connection. The handler may change its role, schema
/// and settings: the next request does not see them. If the handler ends the transaction itself, the request
/// fails.
pub struct Transaction<C: Connection>(OwnedMutexGuard<Loan<C>>);

/// The handler cannot get a transaction.
#[derive(Debug, Error)]
pub enum NoTransaction {
    /// The layer has lent no connection of this type.
    #[error(
        "the request has no transaction of type {connection}: wrap this route in an Idempotency layer for that database; GET, \
         HEAD, OPTIONS and TRACE requests have no transaction"
    )]
    Missing {
        /// The type of the connection.
        connection: &'static str,
    },
    /// The transaction was extracted already, and is in use.
    #[error("the transaction of the request is in use: extract it once")]
    InUse,
}

impl<C: Connection> Transaction<C> {
    /// Takes the transaction from the extensions of a request, for handlers without axum.
    ///
    /// # Errors
    ///
    /// See [`NoTransaction`].
    pub fn take(request: &Extensions) -> Result<Self, NoTransaction> {
        let loan = request.get::<Weak<Mutex<Loan<C>>>>().and_then(Weak::upgrade);
        let connection = type_name::<C>();
        let loan = loan.ok_or(NoTransaction::Missing { connection })?;
        let guard = loan.try_lock_owned().map_err(|_| NoTransaction::InUse)?;
        Ok(Self(guard))
    }
}

/// Offers a transaction to the handler of a request, until the returned value is dropped.
pub(crate) fn offer<C: Connection>(loan: Loan<C>, request: &mut Extensions) -> Arc<Mutex<Loan<C>>> {
    let loan = Arc::new(Mutex::new(loan));
    request.insert(Arc::downgrade(&loan));
    loan
}

impl<C: Connection> Deref for Transaction<C> {
    type Target = C;

    fn deref(&self) -> &C {
        self.0.lend_shared()
    }
}

impl<C: Connection> DerefMut for Transaction<C> {
    fn deref_mut(&mut self) -> &mut C {
        self.0.lend()
    }
}

impl<C: Connection, S: Sync> FromRequestParts<S> for Transaction<C> {
    type Rejection = NoTransaction;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, NoTransaction> {
        Self::take(&request.extensions)
    }
}

impl IntoResponse for NoTransaction {
    /// Logs the error, which is a bug in the service's code, and builds the response.
    fn into_response(self) -> Response {
        static LOG: LogLimiter = LogLimiter::new();
        if let Some(omitted) = LOG.admit() {
            tracing::error!(error = %self, omitted, "a handler has no SQL transaction");
        }
        StatusCode::INTERNAL_SERVER_ERROR.into_response()
    }
}
