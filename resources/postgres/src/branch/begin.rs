//! Opens an SQL transaction on a leased connection: session settings, `begin`, and the branch's lock.
//!
//! A cancel request or a statement timeout can fail the `begin` before it takes effect, and SQL that a driver has pipelined behind it would
//! run in autocommit mode. So the service's SQL waits for the reply, unless the `begin` is [deferred](super::deferred_begin).

use tokio::time::Instant;
use unanimo_core::Position;
use unanimo_participant::TransactionId;

use super::deferred_begin::DeferredBegin;
use super::session::{Session, explain_error};
use super::settings::SessionSettings;
use crate::connections::driver::{BoxError, Driver};
use crate::connections::failure::{Failure, has_state};
use crate::connections::pool::Lease;
use crate::connections::prelude::Prelude;
use crate::journal::early_records::{Announcement, EarlyRecord, EarlyRecords};
use crate::journal::tables;
use crate::marks::SETTING;
use crate::names::Names;
use crate::row_key::use_index;
use crate::scope::Scope;

/// The name of the prepared statement for a deferred `begin`.
const BEGIN: &str = "unanimo_begin";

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
                let rolled_back = self.into_session(None).rollback().await;
                rolled_back.map_err(|error| Failure::Unavailable(error.into()))?;
                return Ok(None);
            }
            Err(error) => return Err(explain_error::<D>(error)),
        }
        if self.lease.is_pooled {
            let forgotten = D::forget_statements(&mut self.lease.connection).await;
            forgotten.map_err(Failure::of::<D>)?;
        }
        Ok(Some(self.into_session(None)))
    }

    /// Like [`begin`](Self::begin) with the branch's lock, but only queues the statements if the connection supports that. The session's
    /// first use must be [`Session::run_first`].
    pub(crate) async fn defer(mut self, lock: u64) -> Result<Option<Session<D>>, Failure> {
        let preludes = D::preludes(&self.lease.connection).filter(|_| !self.lease.is_pooled);
        let Some(preludes) = preludes.cloned() else {
            return self.begin(Some(lock)).await;
        };
        self.apply_settings().await?;
        let prelude = self.prelude(lock).await.map_err(Failure::of::<D>)?;
        let result = preludes
            .send(prelude)
            .map_err(|error| Failure::Unavailable(error.into()))?;
        Ok(Some(
            self.into_session(None).with_deferred_begin(DeferredBegin(result)),
        ))
    }

    async fn prelude(&mut self, lock: u64) -> Result<Prelude, BoxError> {
        tables::LOCK.prepare::<D>(&mut self.lease).await?;
        let mut prelude = Prelude::default();
        // If this fails, the connection is closed.
        if !self.lease.statements.contains(&BEGIN) {
            prelude.prepare(BEGIN, "begin")?;
            self.lease.statements.push(BEGIN);
        }
        prelude.execute(BEGIN, &[])?;
        let (key, id) = (lock.cast_signed().to_string(), self.transaction.to_string());
        prelude.execute(tables::LOCK.name, &[&key, &id])?;
        Ok(prelude)
    }

    /// Like [`begin`](Self::begin) with the branch's lock, and writes an [early record](crate::journal::early_records) if possible.
    pub(crate) async fn begin_with_record(
        mut self,
        names: &Names,
        records: &EarlyRecords,
        announcement: Announcement,
    ) -> Result<Option<Session<D>>, Failure> {
        let lock = names.lock_key(self.transaction);
        // Behind a pooler, a failure would pass the session to another client while the session still holds the lock.
        if !self.lease.is_pooled {
            self.apply_settings().await?;
            let (key, sent) = (lock.cast_signed().to_string(), Instant::now());
            let error = match self.write_record(names, &key, &announcement).await {
                Ok(position) => {
                    let record = position.map(|position| records.track(&announcement, position, sent));
                    return Ok(Some(self.into_session(record)));
                }
                Err(error) => error,
            };
            records.pause();
            if let lost @ Failure::Unavailable(_) = explain_error::<D>(error) {
                return Err(lost);
            }
            // The ordinary path reports the error if it persists. A session's lock survives a rollback.
            let undo = format!("rollback; select pg_advisory_unlock({key})");
            let undone = D::run(&mut self.lease.connection, &undo).await;
            undone.map_err(Failure::Unavailable)?;
        }
        self.begin(Some(lock)).await
    }

    /// Commits the record and begins the branch's transaction, in one round trip. None if the journal has refused the record.
    async fn write_record(
        &mut self,
        names: &Names,
        key: &str,
        announcement: &Announcement,
    ) -> Result<Option<Position>, BoxError> {
        let (lease, id) = (&mut self.lease, self.transaction.to_string());
        tables::early_record_statement(names.row_key)
            .prepare::<D>(lease)
            .await?;
        let insert = tables::insert_early_record(names, announcement);
        let lock = tables::HAND_OVER_LOCK.with::<D>(lease, &[key, &id]).await?;
        let use_index = use_index(Scope::Transaction);
        // The user's default isolation level is for operations: concurrent records would get serialisation failures.
        let all =
            format!("begin isolation level read committed; {use_index}; {insert}; commit; begin; {lock}");
        let columns = D::run(&mut lease.connection, &all).await?;
        Ok(columns
            .first()
            .map(|text| text.parse().map(Position))
            .transpose()?)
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

    fn into_session(self, record: Option<EarlyRecord>) -> Session<D> {
        Session::new(self.lease, self.transaction, self.application, record)
    }
}
