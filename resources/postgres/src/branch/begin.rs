//! Begins the SQL transaction of a branch, on a connection for operations.

use std::sync::atomic::Ordering;

use tokio::time::{Instant, timeout_at};
use unanimo_participant::{ResourceError, TransactionId};

use super::branches::{BranchSession, Call};
use super::database::Database;
use super::session::Session;
use crate::connections::driver::Driver;
use crate::connections::failure::Failure;
use crate::connections::pool::{Lease, NoConnection};

impl<D: Driver> Database<D> {
    /// Like [`begin`](Self::begin), but returns before the server's reply if the driver supports pipelining.
    ///
    /// Pipelines only for a participant without a data folder, because only such a participant retries the operation if the server has
    /// just closed the connection.
    pub(crate) async fn begin_with_operation(
        &self,
        transaction: TransactionId,
        deadline: Instant,
    ) -> Result<Option<BranchSession<'_, D>>, ResourceError> {
        if !D::PIPELINES || !self.shares_journal || self.operations.is_pooled() {
            let begun = self.begin(transaction, deadline).await?;
            return Ok(begun.map(|(session, call)| BranchSession {
                session,
                call,
                answer: None,
            }));
        }
        let Some(lease) = self.connection().await? else {
            return Ok(None);
        };
        let application = self.application_of(&lease);
        let call = self.branches.call(transaction, application.clone());
        let lock = Some(self.server.names.lock_key(transaction));
        let sending = Session::<D>::send_begin(lease, transaction, application, self.settings, lock);
        let sent = timeout_at(deadline, sending).await;
        let (session, answer) = sent.map_err(|_| self.too_slow())??;
        Ok(Some(BranchSession {
            session,
            call,
            answer: Some(answer),
        }))
    }

    /// Takes a connection for an operation. None if the pool is exhausted.
    async fn connection(&self) -> Result<Option<Lease<D::Connection>>, ResourceError> {
        match self.operations.take(self.operation_timeout).await {
            Ok(lease) => Ok(Some(lease)),
            Err(NoConnection::Busy) => Ok(None),
            Err(NoConnection::Failed(error)) => Err(ResourceError::unavailable(error)),
        }
    }

    /// Opens the SQL transaction of a branch. None if all connections are in use.
    pub(crate) async fn begin(
        &self,
        transaction: TransactionId,
        deadline: Instant,
    ) -> Result<Option<(Session<D>, Call<'_, D>)>, ResourceError> {
        loop {
            let Some(mut lease) = self.connection().await? else {
                return Ok(None);
            };
            let was_idle = lease.was_idle;
            // A connection to a pooler may outlive the server behind it.
            if lease.is_new || lease.is_pooled {
                let checked = timeout_at(deadline, self.check_timeline(&mut lease.connection)).await;
                match checked.map_err(|_| self.too_slow())? {
                    // The server may have closed this connection since the service started. The next attempt opens a new connection, which
                    // shows whether the server is available.
                    Err(ResourceError::Unavailable { .. }) if lease.is_new && was_idle => continue,
                    checked => checked?,
                }
            }
            let application = self.application_of(&lease);
            let call = self.branches.call(transaction, application.clone());
            let begun = Session::<D>::begin(
                lease,
                transaction,
                application,
                self.settings,
                self.shares_journal
                    .then(|| self.server.names.lock_key(transaction)),
            );
            match timeout_at(deadline, begun).await.map_err(|_| self.too_slow())? {
                Ok(Some(session)) => return Ok(Some((session, call))),
                Ok(None) => {
                    call.finish(None);
                    return Err(ResourceError::elsewhere());
                }
                // The server has closed the connection while it was idle, so the transaction has not begun.
                Err(Failure::Unavailable(_)) if was_idle => call.finish(None),
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    /// The `application_name` for a transaction on this connection. Through a pooler each transaction gets its own.
    pub(crate) fn application_of(&self, lease: &Lease<D::Connection>) -> String {
        let new = || {
            let number = self.sessions.fetch_add(1, Ordering::Relaxed);
            self.server.names.session(number)
        };
        lease.application.clone().unwrap_or_else(new)
    }
}
