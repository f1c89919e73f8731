//! Lists decided transactions in pages, including ended ones.
//!
//! Operators need the list when a participant has lost its latest data, and with it the effects of decisions
//! that it has acknowledged.

use std::time::Duration;

use futures::future::try_join_all;
use unanimo_core::table::DecisionRecord;
use unanimo_core::{ParticipantId, Timestamp, TransactionId};

use super::KnownTransaction;
use crate::driver::state::DriverState;
use crate::driver::{Driver, DriverError};

/// Maximum number of records that are read for one page.
const SCAN_LIMIT: usize = 1024;

impl Driver {
    /// Returns a page of the transactions decided in the last `within`, sorted by id, and the cursor for the
    /// next page. The cursor is None at the end of the list.
    pub(crate) async fn decided_transactions(
        &self,
        after: Option<TransactionId>,
        member: Option<ParticipantId>,
        within: Option<Duration>,
    ) -> Result<(Vec<KnownTransaction>, Option<TransactionId>), DriverError> {
        let now = self.shared.time.wall_clock();
        let since = within.map_or_else(Timestamp::default, |within| now.before(within));
        let selects = move |record: &DecisionRecord| {
            let is_member = |participant: &ParticipantId| record.members.contains(participant);
            record.decided_at >= since && member.as_ref().is_none_or(is_member)
        };
        let page = self
            .shared
            .replica
            .scan_decided_async(after, SCAN_LIMIT, selects)
            .await;
        let Some(page) = page.map_err(DriverError::storage)? else {
            return Ok((Vec::new(), None));
        };
        let shared: &DriverState = &self.shared;
        let known = page.selected.into_iter().map(|(transaction, record)| async move {
            match record.is_ended() {
                true => Ok(Some(shared.decided(transaction, record, None))),
                // The transaction's task knows which members have acknowledged.
                false => self.known(transaction).await,
            }
        });
        // Queries the tasks concurrently, so that a page takes only as long as its slowest transaction.
        let known = try_join_all(known).await?;
        Ok((known.into_iter().flatten().collect(), Some(page.last)))
    }
}
