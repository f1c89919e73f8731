//! Opens an SQL transaction on a leased connection: session settings, `begin`, and the branch's lock.
//!
//! A cancel request or a statement timeout can fail the `begin` before it takes effect, and SQL that a driver has pipelined behind it would
//! run in autocommit mode. So the service's SQL waits for the reply, unless the `begin` is [deferred](super::deferred_begin).

use unanimo_participant::TransactionId;

use super::deferred_begin::DeferredBegin;
use super::preludes;
use super::session::{Session, explain_error};
use super::settings::SessionSettings;
use crate::connections::driver::{BoxError, Driver};
use crate::connections::failure::{Failure, has_state};
use crate::connections::pool::Lease;
use crate::connections::prelude::{PiggybackQueue, PreludeSender};
use crate::journal::early_records::{Announcement, EarlyRecord, EarlyRecords};
use crate::journal::tables;
use crate::marks::SETTING;
use crate::names::Names;
use crate::row_key::use_index;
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

    /// The sender of preludes, if the connection can [`defer`](Self::defer) its `begin`.
    pub(crate) fn preludes(&self) -> Option<PreludeSender> {
        D::preludes(&self.lease.connection)
            .filter(|_| !self.lease.is_pooled)
            .cloned()
    }

    /// Like [`begin`](Self::begin) with the branch's lock, but only queues the statements. The session's first use must be
    /// [`Session::run_first`].
    ///
    /// With an announcement, the `begin` follows an [early record](crate::journal::early_records). Without one, the process is probably
    /// under load, and the `begin` may carry a piggyback.
    pub(crate) async fn defer(
        mut self,
        sender: &PreludeSender,
        names: &Names,
        records: &EarlyRecords,
        announcement: Option<Announcement>,
        piggybacks: &PiggybackQueue,
    ) -> Result<Session<D>, Failure> {
        self.apply_settings().await?;
        let lease = &mut self.lease;
        let prelude = match &announcement {
            Some(announcement) => preludes::begin_with_record::<D>(lease, names, announcement).await,
            None => preludes::begin::<D>(lease, names, self.transaction)
                .await
                .map(|begin| begin.carrying(piggybacks)),
        };
        let record = announcement.map(|announcement| records.track(&announcement));
        let result = sender
            .send(prelude.map_err(Failure::of::<D>)?)
            .map_err(|error| Failure::Unavailable(error.into()))?;
        Ok(self
            .into_session(record)
            .with_deferred_begin(DeferredBegin(result)))
    }

    /// Like [`begin`](Self::begin) with the branch's lock, and writes an [early record](crate::journal::early_records) if possible.
    pub(crate) async fn begin_with_record(
        mut self,
        names: &Names,
        records: &EarlyRecords,
        announcement: Announcement,
    ) -> Result<Option<Session<D>>, Failure> {
        // Behind a pooler, a failure would pass the session to another client while the session still holds the lock.
        if !self.lease.is_pooled {
            self.apply_settings().await?;
            let mut record = records.track(&announcement);
            let error = match self.write_record(names, &announcement).await {
                Ok(columns) => {
                    record.note_reply(columns.first().map(String::as_str));
                    return Ok(Some(self.into_session(Some(record))));
                }
                Err(error) => error,
            };
            if let lost @ Failure::Unavailable(_) = explain_error::<D>(error) {
                return Err(lost);
            }
            // The ordinary path reports the error if it persists.
            let undo = tables::undo_early_record(names, self.transaction);
            let undone = D::run(&mut self.lease.connection, &undo).await;
            undone.map_err(Failure::Unavailable)?;
        }
        let lock = names.lock_key(self.transaction);
        self.begin(Some(lock)).await
    }

    /// Commits the record and begins the branch's transaction, in one round trip. Returns the record's row, if any.
    async fn write_record(
        &mut self,
        names: &Names,
        announcement: &Announcement,
    ) -> Result<Vec<String>, BoxError> {
        let (lease, record) = (&mut self.lease, tables::early_record_statement(names.row_key));
        let parameters = tables::early_record_parameters(names, announcement);
        let insert = record
            .with::<D>(lease, &parameters.each_ref().map(String::as_str))
            .await?;
        let [key, id] = tables::lock_parameters(names, self.transaction);
        let lock = tables::HAND_OVER_LOCK.with::<D>(lease, &[&key, &id]).await?;
        let (begin, use_index) = (tables::BEGIN_EARLY_RECORD, use_index(Scope::Transaction));
        D::run(
            &mut lease.connection,
            &format!("{begin}; {use_index}; {insert}; commit; begin; {lock}"),
        )
        .await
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
