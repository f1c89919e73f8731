//! Opens an SQL transaction on a leased connection: session settings, `begin`, and the branch's lock.
//!
//! A cancel request or a statement timeout can fail the `begin` before it takes effect, and SQL that a driver has pipelined behind it would
//! run in autocommit mode. So the service's SQL waits for the reply.

use unanimo_participant::TransactionId;

use super::session::{Session, explain_error};
use super::settings::SessionSettings;
use crate::connections::driver::{BoxError, Driver};
use crate::connections::failure::{Failure, has_state};
use crate::connections::pool::Lease;
use crate::journal::tables;
use crate::marks::SETTING;
use crate::scope::Scope;

/// A connection that is about to begin an SQL transaction.
pub(crate) struct SessionStart<D: Driver> {
    pub(crate) lease: Lease<D::Connection>,
    pub(crate) transaction: TransactionId,
    /// The connection's `application_name`.
    pub(crate) application: String,
    pub(crate) settings: SessionSettings,
}

impl<D: Driver> SessionStart<D> {
    /// Begins the SQL transaction. `lock` is the key of the branch's lock, if the participant has no data folder. Returns None if another
    /// process holds this lock.
    pub(crate) async fn begin(mut self, lock: Option<u64>) -> Result<Option<Session<D>>, Failure> {
        self.apply_settings().await?;
        let begin = self.begin_statements(lock).await.map_err(Failure::of::<D>)?;
        match D::run(&mut self.lease.connection, &begin).await {
            Ok(_) => {}
            Err(error) if has_state::<D>(&error, &tables::LOCK_IS_HELD) => {
                let rolled_back = self.into_session().rollback().await;
                rolled_back.map_err(|error| Failure::Unavailable(error.into()))?;
                return Ok(None);
            }
            Err(error) => return Err(explain_error::<D>(error)),
        }
        if self.lease.is_pooled {
            let forgotten = D::forget_statements(&mut self.lease.connection).await;
            forgotten.map_err(Failure::of::<D>)?;
        }
        Ok(Some(self.into_session()))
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

    async fn begin_statements(&mut self, lock: Option<u64>) -> Result<String, BoxError> {
        let id = self.transaction.to_string();
        let set_id = match lock {
            Some(key) => {
                let key = key.cast_signed().to_string();
                tables::LOCK.with::<D>(&mut self.lease, &[&key, &id]).await?
            }
            // Uses `set local`, because a `select` would take a snapshot, and the operation could then no longer choose its isolation
            // level.
            None => format!("set local {SETTING} = '{id}'"),
        };
        if !self.lease.is_pooled {
            return Ok(format!("begin; {set_id}"));
        }
        // Drivers name their prepared statements by a counter, so the names may collide with statements that the pooler's other clients
        // have left in this session. `deallocate` takes a snapshot, so it gets its own transaction. A pooler runs all statements of one
        // query in the same session.
        let settings = self.settings.to_sql(Scope::Transaction, &self.application);
        Ok(format!(
            "begin; deallocate all; commit; begin; {settings}; {set_id}"
        ))
    }

    fn into_session(self) -> Session<D> {
        Session::new(self.lease, self.transaction, self.application)
    }
}
