//! Lists transactions for operators, in pages.
//!
//! A page of the transactions that have not ended costs a bounded read of three sources (inquiries, active
//! transactions and the table), and wakes the tasks of its transactions.
//!
//! The list of decided transactions includes the ended ones. Operators need it when a participant has lost
//! its latest data, and with it the effects of decisions that it has acknowledged.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use futures::future::try_join_all;
use unanimo_core::table::DecisionRecord;
use unanimo_core::{ParticipantId, Timestamp, TransactionId};

use super::{KnownTransaction, MemberProgress, TransactionState};
use crate::driver::state::DriverState;
use crate::driver::{Driver, DriverError};

/// Maximum number of transactions that a page takes from each source.
const PAGE: usize = 256;

/// Selects transactions that have not ended.
pub(crate) struct TransactionFilter {
    /// Only transactions that this participant has not finished.
    pub(crate) participant: Option<ParticipantId>,
    pub(crate) older_than: Duration,
}

impl TransactionFilter {
    fn admits(&self, known: &KnownTransaction) -> bool {
        let has_ended = matches!(
            known.state,
            TransactionState::Ended(_) | TransactionState::Expired
        );
        let is_open_at = |participant: &ParticipantId| {
            let mut members = known.members.iter();
            members.any(|member| {
                member.participant == *participant && !matches!(member.state, MemberProgress::Finished)
            })
        };
        !has_ended && known.since >= self.older_than && self.participant.as_ref().is_none_or(is_open_at)
    }
}

/// The id at which a page ends: the minimum of the last ids read from the sources that may have further
/// transactions.
#[derive(Default)]
struct PageEnd(Option<TransactionId>);

impl PageEnd {
    fn may_continue_after(&mut self, last: Option<TransactionId>) {
        self.0 = match (self.0, last) {
            (Some(known), Some(last)) => Some(known.min(last)),
            (known, last) => known.or(last),
        };
    }
}

impl Driver {
    /// Returns a page of transactions that have not ended, sorted by id, and the cursor for the next page.
    /// The cursor is None at the end of the list.
    pub(crate) async fn transactions(
        &self,
        after: Option<TransactionId>,
        filter: &TransactionFilter,
    ) -> Result<(Vec<KnownTransaction>, Option<TransactionId>), DriverError> {
        let shared: &DriverState = &self.shared;
        let mut end = PageEnd::default();
        let in_doubt = self.requests.in_doubt.after(after, PAGE);
        end.may_continue_after(
            in_doubt
                .last()
                .filter(|_| in_doubt.len() == PAGE)
                .map(|(last, _)| *last),
        );
        let mut found: BTreeSet<TransactionId> =
            in_doubt.into_iter().map(|(transaction, _)| transaction).collect();
        // Active transactions are read before the table, so that a transaction that is decided between the
        // two reads is not missed.
        found.extend(shared.undecided(after, filter.older_than, &mut end));
        let decided = shared.replica.unended_async(after, PAGE).await;
        let decided = decided.map_err(DriverError::storage)?;
        // A short page does not mean that the table has no more, because transactions may end while the page
        // is read.
        end.may_continue_after(decided.last().map(|(last, _)| *last));
        // Filters by the records first, to wake fewer tasks. The filter misses no transaction: a record's
        // unacknowledged members are a superset of the actual ones.
        let decided = decided
            .into_iter()
            .map(|(transaction, record)| shared.decided(transaction, record, None));
        let decided = decided.filter(|known| filter.admits(known));
        found.extend(decided.map(|known| known.transaction));
        let PageEnd(end) = end;
        let page = found
            .into_iter()
            .filter(|found| end.is_none_or(|end| *found <= end));
        // Queries the tasks concurrently, so that a page takes only as long as its slowest transaction.
        let known = try_join_all(page.map(|transaction| self.known(transaction))).await?;
        let known = known.into_iter().flatten();
        Ok((known.filter(|known| filter.admits(known)).collect(), end))
    }
}

impl DriverState {
    /// Scans a page of active transactions after `after`, and returns the undecided ones that have been
    /// active for at least `older_than`.
    fn undecided(
        &self,
        after: Option<TransactionId>,
        older_than: Duration,
        end: &mut PageEnd,
    ) -> Vec<TransactionId> {
        let running = self.leader.running();
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let (mut undecided, mut last) = (Vec::new(), None);
        for (index, (transaction, active)) in running.range((from, Bound::Unbounded)).enumerate() {
            if index == PAGE {
                end.may_continue_after(last);
                break;
            }
            last = Some(*transaction);
            if !active.answer.initialized() && active.started.elapsed() >= older_than {
                undecided.push(*transaction);
            }
        }
        undecided
    }
}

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
