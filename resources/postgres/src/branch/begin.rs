//! Opens an SQL transaction on a leased connection: session settings, `begin`, the branch's lock, and the
//! guard against commits.
//!
//! The service's SQL normally waits for the reply. But a driver may [pipeline](SessionStart::send) it behind
//! the `begin`, which saves a round trip. If the lock is taken, that SQL finds a failed transaction. A cancel
//! request or a statement timeout can also fail the `begin` before it takes effect. The SQL then runs in
//! autocommit mode, so it is pipelined only on a direct connection, whose session is read-only.

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use unanimo_participant::TransactionId;
use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::error_codes::has_state;

use super::commit_guard;
use super::reset::{READ_POOLER_SETTINGS, Reset};
use super::session::{Session, explain_error};
use super::settings::{HAS_TRANSACTION_TIMEOUT, Scope, SessionSettings};
use crate::connections::failure::Failure;
use crate::connections::pool::Lease;
use crate::journal::tables;
use crate::marks::SETTING;
use crate::server::READ_ONLY;

/// A connection that is about to begin an SQL transaction.
pub(crate) struct SessionStart<D: Driver> {
    pub(crate) lease: Lease<D::Connection>,
    pub(crate) transaction: TransactionId,
    /// The connection's `application_name`.
    pub(crate) application: String,
    pub(crate) settings: SessionSettings,
    /// Follows the word `begin`. Empty for the user's isolation level.
    pub(crate) isolation: &'static str,
}

/// Yields false if another process holds the branch's lock. The transaction then has to be rolled back.
pub(crate) type BeginReply = BoxFuture<'static, Result<bool, Failure>>;

impl<D: Driver> SessionStart<D> {
    /// Begins the SQL transaction. `lock` is the key of the branch's lock, if the participant has no data
    /// folder. Returns None if another process holds this lock.
    pub(crate) async fn begin(mut self, lock: Option<u64>) -> Result<Option<Session<D>>, Failure> {
        self.apply_settings().await?;
        let begin = self.begin_statements(lock).await.map_err(Failure::of::<D>)?;
        let reply = D::run(&mut self.lease.connection, &begin).await;
        let Some(reply) = read_reply::<D>(reply, self.lease.is_pooled)? else {
            let rolled_back = D::run(&mut self.lease.connection, "rollback").await;
            rolled_back.map_err(Failure::Unavailable)?;
            self.lease.release();
            return Ok(None);
        };
        if !self.lease.is_pooled {
            return Ok(Some(self.into_direct_session()));
        }
        let forgotten = D::forget_statements(&mut self.lease.connection).await;
        forgotten.map_err(Failure::of::<D>)?;
        let reset = Reset::pooled(self.settings, &self.application, reply);
        Ok(Some(self.into_session(reset)))
    }

    /// Like [`begin`](Self::begin), but leaves the reply to the caller if the service's SQL may be pipelined.
    pub(crate) async fn send(
        mut self,
        lock: Option<u64>,
    ) -> Result<Option<(Session<D>, BeginReply)>, Failure> {
        if !self.lease.is_pooled {
            self.apply_settings().await?;
            let begin = self.begin_statements(lock).await.map_err(Failure::of::<D>)?;
            if let Some(reply) = D::send(&self.lease.connection, &begin) {
                let reply = reply.map(|reply| Ok(read_reply::<D>(reply, false)?.is_some()));
                return Ok(Some((self.into_direct_session(), reply.boxed())));
            }
        }
        let session = self.begin(lock).await?;
        Ok(session.map(|session| (session, ready(Ok(true)).boxed())))
    }

    fn into_direct_session(self) -> Session<D> {
        let settings = self
            .settings
            .to_commands(&self.application, self.lease.has_transaction_timeout);
        let reset = Reset::direct(settings, self.lease.role.as_deref());
        self.into_session(reset)
    }

    fn into_session(self, reset: Reset) -> Session<D> {
        Session::new(self.lease, self.transaction, self.application, reset)
    }

    /// Applies the settings to a direct connection. Precedes the `begin`, because a rollback would undo them.
    async fn apply_settings(&mut self) -> Result<(), Failure> {
        if !self.lease.is_pooled && self.lease.application.is_none() {
            let set = self.settings.to_sql(Scope::Session, &self.application);
            let set = format!("{set}; {HAS_TRANSACTION_TIMEOUT}");
            let reply = D::run(&mut self.lease.connection, &set).await;
            self.lease.has_transaction_timeout = reply.map_err(Failure::of::<D>)? == ["t"];
            self.lease.application = Some(self.application.clone());
        }
        Ok(())
    }

    /// The statements return one row: the server's own `default_transaction_read_only`, or behind a pooler
    /// [`READ_POOLER_SETTINGS`].
    async fn begin_statements(&mut self, lock: Option<u64>) -> Result<String, BoxError> {
        let id = self.transaction.to_string();
        let set_id = match lock {
            Some(key) => {
                let key = key.cast_signed().to_string();
                tables::LOCK.with::<D>(&mut self.lease, &[&key, &id]).await?
            }
            None => format!("set local {SETTING} = '{id}'"),
        };
        let (guard, isolation) = (commit_guard::SET, self.isolation);
        if !self.lease.is_pooled {
            // `read write` would override an operator who has made the server read-only for a switchover, so
            // the caller checks that.
            let setting = "default_transaction_read_only";
            return Ok(format!(
                "begin{isolation} read write; {set_id}; {guard}; set local {setting} to default; show {setting}"
            ));
        }
        // Drivers name their prepared statements by a counter, so the names may collide with statements that
        // the pooler's other clients have left in this session.
        let settings = self.settings.to_sql(Scope::Transaction, &self.application);
        Ok(format!(
            "begin{isolation}; deallocate all; {READ_POOLER_SETTINGS}; {settings}; {set_id}; {guard}"
        ))
    }
}

/// The row of [`SessionStart::begin_statements`]. None if another process holds the branch's lock.
fn read_reply<D: Driver>(
    reply: Result<Vec<String>, BoxError>,
    is_pooled: bool,
) -> Result<Option<String>, Failure> {
    match reply {
        Ok(row) if is_pooled || row == ["off"] => Ok(Some(row.concat())),
        Ok(_) => Err(Failure::Unavailable(READ_ONLY.into())),
        Err(error) if has_state::<D>(&error, &tables::LOCK_IS_HELD) => Ok(None),
        Err(error) => Err(explain_error::<D>(error)),
    }
}
