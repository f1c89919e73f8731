//! Detects that a standby has become the primary although it lacks a promise or a commit of this run.
//!
//! Only for a participant with a data folder. Without a data folder the cluster compares the journal's position.

use std::collections::BTreeSet;

use unanimo_participant::{ResourceError, TransactionId};

use crate::branch::database::{Database, Promises};
use crate::connections::connection::column;
use crate::connections::driver::Driver;
use crate::marks;
use crate::reservation::table;

/// Reads the WAL timeline, and whether the server is a standby. The timeline changes when a standby is promoted, but not at a restart. A
/// standby has the timeline of its primary.
const TIMELINE: &str = "select case when pg_is_in_recovery() then '' else left(pg_walfile_name(pg_current_wal_lsn()), 8) end, \
                        pg_is_in_recovery()";

impl<D: Driver> Database<D> {
    /// Checks the server's data if the timeline has changed. Called before an operation uses a connection that may lead to a different
    /// server.
    pub(crate) async fn check_timeline(&self, connection: &mut D::Connection) -> Result<(), ResourceError> {
        if self.shares_journal {
            return Ok(());
        }
        let columns = D::run(connection, TIMELINE).await;
        let columns = columns.map_err(ResourceError::unavailable)?;
        let [timeline, is_standby] = columns.as_slice() else {
            return Err(ResourceError::unavailable(
                "unexpected reply to the timeline query",
            ));
        };
        if is_standby == "t" {
            // Does not check the data, because a standby may still catch up.
            return Err(ResourceError::unavailable(
                "the server is a standby, which only reads",
            ));
        }
        let mut compared = self.expected_data.timeline.lock().await;
        if *compared != *timeline {
            if !compared.is_empty() {
                self.compare().await?;
            }
            compared.clone_from(timeline);
        }
        Ok(())
    }

    /// Stores a commit. After a failover its mark shows whether the new primary has it.
    pub(crate) fn remember_commit(&self, transaction: TransactionId) {
        if !self.shares_journal {
            self.expected_data.commit(transaction);
        }
    }

    async fn compare(&self) -> Result<(), ResourceError> {
        let promised = self.branches.promised();
        let reserves = self.promises.get() == Some(&Promises::Reserved);
        let listed: BTreeSet<TransactionId> = match reserves {
            true => self
                .reservations()
                .await?
                .iter()
                .map(|one| one.transaction)
                .collect(),
            false => self
                .server
                .prepared()
                .await?
                .iter()
                .map(|one| one.transaction)
                .collect(),
        };
        let promises = self.count_lost(promised, listed).await?;
        let committed: Vec<TransactionId> = self.expected_data.commits().iter().copied().collect();
        let (table, has_ended) = match reserves {
            true => (table::TABLE, " and operation is null"),
            false => (marks::TABLE, ""),
        };
        let missing = marks::find_missing(&self.server.names, table, has_ended, &committed);
        let missing = self.server.rows(&missing).await?;
        // The participant may have deleted marks after the list was copied and before the query ran.
        let is_lost = |id: &TransactionId| self.expected_data.commits().contains(id);
        let ids = missing.iter().filter_map(|row| column(Some(row), 0).parse().ok());
        let commits = ids.filter(is_lost).count();
        if promises + commits == 0 {
            return Ok(());
        }
        Err(ResourceError::failed(format!(
            "the database server lacks {promises} promises and {commits} commits of this participant: a lagging standby has \
             become the primary. Bring the former primary back, or restart the service to accept the loss; \
             docs/operations/runbook.md, \"Branches changed by hand\""
        )))
    }
}
