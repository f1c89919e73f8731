//! Detects that a promoted standby or a restored backup lacks a recent commit of this run, or that a promoted
//! standby lacks a promise.
//!
//! Only a participant with a data folder needs this check. Without a data folder, the journal is in the
//! database, and the cluster detects lost data by comparing the journal's position with the witness.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use unanimo_participant::{ResourceError, TransactionId};
use unanimo_sql::postgres::connection::column;
use unanimo_sql::postgres::driver::Driver;

use super::check::TIMELINE;
use super::start::StartCheck;
use super::sweep::PromiseSweep;
use crate::connections::pool::Lease;
use crate::server::{READ_ONLY, Server};

/// Maximum number of commits remembered for this check. Each is kept until its mark is deleted. The newest
/// commits suffice, because an asynchronous standby can lack only the tail of the log.
const MAX_COMMITS: usize = 65_536;

/// Reads the WAL timeline, whether the server is read-only, and [`Source::copy`]. A standby has the timeline
/// of its primary.
fn read_source(table: &str) -> String {
    format!(
        "select case when pg_is_in_recovery() then '' else {TIMELINE} end, current_setting('transaction_read_only'), \
         concat(extract(epoch from pg_postmaster_start_time()), ' ', pg_relation_filepath(to_regclass('{table}')))"
    )
}

/// Identifies the copy of the database that a connection reaches.
#[derive(PartialEq, Eq)]
struct Source {
    /// Changes when a standby is promoted, but not at a restart.
    timeline: String,
    /// The server's start time and the file path of the table of marks. Changes when a backup is restored,
    /// and at a restart.
    copy: String,
}

pub(crate) struct FailoverCheck<D: Driver> {
    server: Arc<Server>,
    start: Arc<StartCheck>,
    sweep: Arc<PromiseSweep<D>>,
    /// The last source that had all expected data. None before the first connection.
    source: tokio::sync::Mutex<Option<Source>>,
    /// Commits of this run whose marks exist.
    commits: Mutex<BTreeSet<TransactionId>>,
}

impl<D: Driver> FailoverCheck<D> {
    pub(crate) fn new(server: &Arc<Server>, start: &Arc<StartCheck>, sweep: &Arc<PromiseSweep<D>>) -> Self {
        Self {
            server: Arc::clone(server),
            start: Arc::clone(start),
            sweep: Arc::clone(sweep),
            source: tokio::sync::Mutex::default(),
            commits: Mutex::default(),
        }
    }

    /// Remembers a commit. After a failover, the commit's mark shows whether the new primary has the commit.
    pub(crate) fn expect_commit(&self, transaction: TransactionId) {
        let mut commits = self.commits();
        commits.insert(transaction);
        if commits.len() > MAX_COMMITS {
            commits.pop_first();
        }
    }

    /// Removes these commits. Called before their marks are deleted. Checks the server first, because this
    /// may be the first call since a failover.
    pub(crate) async fn forget(&self, transactions: &[TransactionId]) -> Result<(), ResourceError> {
        self.check_server().await?;
        let mut commits = self.commits();
        for transaction in transactions {
            commits.remove(transaction);
        }
        Ok(())
    }

    /// Checks the server through a connection of the decision pool.
    pub(crate) async fn check_server(&self) -> Result<(), ResourceError> {
        let rows = self.server.rows(&read_source(self.start.kind().table())).await?;
        let columns = [0, 1, 2].map(|index| column(rows.first(), index).to_owned());
        self.check_source(&columns).await
    }

    fn commits(&self) -> MutexGuard<'_, BTreeSet<TransactionId>> {
        self.commits.lock()
    }

    /// Checks a connection before the service uses it, if it may lead to a different server. False if the
    /// caller has to take another connection.
    pub(crate) async fn check_lease(&self, lease: &mut Lease<D::Connection>) -> Result<bool, ResourceError> {
        // A connection to a pooler may outlive the server behind it.
        if !lease.is_new && !lease.is_pooled {
            return Ok(true);
        }
        match self.check_data(&mut lease.connection).await {
            // The connection may have been closed while it was idle. Only a new one shows whether the server
            // is available.
            Err(ResourceError::Unavailable { .. }) if lease.was_idle => Ok(false),
            checked => checked.map(|()| true),
        }
    }

    async fn check_data(&self, connection: &mut D::Connection) -> Result<(), ResourceError> {
        let columns = D::run(connection, &read_source(self.start.kind().table())).await;
        self.check_source(&columns.map_err(ResourceError::unavailable)?)
            .await
    }

    /// Takes the reply to [`read_source`]. Refuses a read-only server, and checks the server's data if its
    /// source has changed.
    async fn check_source(&self, columns: &[String]) -> Result<(), ResourceError> {
        let [timeline, is_read_only, copy] = columns else {
            return Err(ResourceError::unavailable(
                "unexpected reply to the timeline query",
            ));
        };
        if is_read_only == "on" {
            // Does not check the data, because a standby may still catch up.
            return Err(ResourceError::unavailable(READ_ONLY));
        }
        let (timeline, copy) = (timeline.clone(), copy.clone());
        let source = Source { timeline, copy };
        let mut compared = self.source.lock().await;
        // The first connection is checked too, because the server may have changed since this run committed
        // its restored promises.
        if compared.as_ref() != Some(&source) {
            // Counts lost promises only after a promotion. Otherwise a missing promise may have been rolled
            // back by hand, which the sweep reports without stopping the process.
            let promises = match &*compared {
                Some(earlier) if earlier.timeline != source.timeline => {
                    self.sweep.count_lost_promises().await?
                }
                Some(_) | None => 0,
            };
            self.compare(promises).await?;
        }
        *compared = Some(source);
        Ok(())
    }

    /// Returns an error if commits are missing, or if the number of lost `promises` is not zero.
    async fn compare(&self, promises: usize) -> Result<(), ResourceError> {
        let committed: Vec<TransactionId> = self.commits().iter().copied().collect();
        // Skips the query, because the table may not exist yet: the participant's start creates it, and a
        // hold may be taken before that.
        if promises == 0 && committed.is_empty() {
            return Ok(());
        }
        let missing = self.start.kind().find_unmarked(&self.server.names, &committed);
        let missing = self.server.rows(&missing).await?;
        // The participant may have deleted marks after the list was copied and before the query ran.
        let is_lost = |id: &TransactionId| self.commits().contains(id);
        let ids = missing.iter().filter_map(|row| column(Some(row), 0).parse().ok());
        let commits = ids.filter(is_lost).count();
        if promises + commits == 0 {
            return Ok(());
        }
        let promises = match promises {
            0 => String::new(),
            lost => format!("{lost} promises and "),
        };
        Err(ResourceError::failed(format!(
            "the database server lacks {promises}{commits} commits of this participant: a lagging standby has \
             become the primary, or a backup was restored. Restore the newest data, or restart the service to accept the loss; \
             if that start is refused, run the SQL in its error. See docs/operations/runbook.md, \"Branches changed by hand\""
        )))
    }
}
