//! Opens an SQL transaction on a leased connection: session settings, `begin`, the branch's lock, and the
//! guard against commits.
//!
//! A cancel request or a statement timeout can fail the `begin` before it takes effect, and SQL that a driver
//! has pipelined behind it would run in autocommit mode. So the service's SQL waits for the reply.

use unanimo_participant::TransactionId;
use unanimo_sql::BoxError;
use unanimo_sql::postgres::driver::Driver;
use unanimo_sql::postgres::error_codes::has_state;

use super::commit_guard;
use super::reset::{READ_POOLER_SETTINGS, Reset};
use super::session::{Session, explain_error};
use super::settings::{Scope, SessionSettings};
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
}

impl<D: Driver> SessionStart<D> {
    /// Begins the SQL transaction. `lock` is the key of the branch's lock, if the participant has no data
    /// folder. Returns None if another process holds this lock.
    pub(crate) async fn begin(mut self, lock: Option<u64>) -> Result<Option<Session<D>>, Failure> {
        self.apply_settings().await?;
        let begin = self.begin_statements(lock).await.map_err(Failure::of::<D>)?;
        let reply = match D::run(&mut self.lease.connection, &begin).await {
            Ok(reply) => reply.concat(),
            Err(error) if has_state::<D>(&error, &tables::LOCK_IS_HELD) => {
                let rolled_back = D::run(&mut self.lease.connection, "rollback").await;
                rolled_back.map_err(Failure::Unavailable)?;
                self.lease.release();
                return Ok(None);
            }
            Err(error) => return Err(explain_error::<D>(error)),
        };
        let reset = if self.lease.is_pooled {
            let forgotten = D::forget_statements(&mut self.lease.connection).await;
            forgotten.map_err(Failure::of::<D>)?;
            Reset::pooled(self.settings, &self.application, reply)
        } else if reply == "off" {
            Reset::direct(self.settings, &self.application, self.lease.role.as_deref())
        } else {
            return Err(Failure::Unavailable(READ_ONLY.into()));
        };
        Ok(Some(Session::new(
            self.lease,
            self.transaction,
            self.application,
            reset,
        )))
    }

    /// Applies the settings to a direct connection. Precedes the `begin`, because a rollback would undo them.
    async fn apply_settings(&mut self) -> Result<(), Failure> {
        if !self.lease.is_pooled && self.lease.application.is_none() {
            let set = self.settings.to_sql(Scope::Session, &self.application);
            let set = D::run(&mut self.lease.connection, &set).await;
            set.map_err(Failure::of::<D>)?;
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
        let guard = commit_guard::SET;
        if !self.lease.is_pooled {
            // `read write` would override an operator who has made the server read-only for a switchover, so
            // the caller checks that.
            let setting = "default_transaction_read_only";
            return Ok(format!(
                "begin read write; {set_id}; {guard}; set local {setting} to default; show {setting}"
            ));
        }
        // Drivers name their prepared statements by a counter, so the names may collide with statements that
        // the pooler's other clients have left in this session.
        let settings = self.settings.to_sql(Scope::Transaction, &self.application);
        Ok(format!(
            "begin; deallocate all; {READ_POOLER_SETTINGS}; {settings}; {set_id}; {guard}"
        ))
    }
}
