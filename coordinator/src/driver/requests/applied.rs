//! Holds back the answer to a committed transaction until its members have applied it.
//!
//! The wait belongs to the call and not to the transaction's task, so it is the same for a first request, a
//! retry, and a query at any node. A node that delivers the decision hears from the members directly. Any
//! other node, and a leader that is deposed meanwhile, watches the acknowledgements arrive in its table.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};
use unanimo_core::coordinator::{self, AnswerWhen};
use unanimo_core::table::DecisionRecord;
use unanimo_core::{Members, Results, TransactionId};

use crate::driver::state::active_transactions::ActiveTransaction;
use crate::driver::{Driver, DriverError};

/// Interval at which a waiting answer reads the table again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Driver {
    /// Returns the results of a committed transaction once its members have applied it, and the members that
    /// have not in time. Those are None if the answer does not wait.
    pub(crate) async fn until_applied(
        &self,
        transaction: TransactionId,
        when: AnswerWhen,
        until_deadline: Option<Duration>,
    ) -> Result<(Results, Option<Members>), DriverError> {
        let record = self.shared.table.record(transaction)?;
        let results = match &record {
            Some(record) => record.results.clone(),
            None => {
                // The retention window has ended since the caller read the decision.
                let horizon = self.shared.table.horizon()?;
                if horizon.has_closed(transaction) {
                    let watermark = horizon.watermark;
                    return Err(DriverError::Expired {
                        transaction,
                        watermark,
                    });
                }
                Results::new()
            }
        };
        let unapplied = match when {
            AnswerWhen::Applied => self.wait_for_members(transaction, record, until_deadline).await,
            AnswerWhen::Decided => None,
        };
        Ok((results, unapplied))
    }

    /// None if the table cannot be read: the commit is reported all the same.
    async fn wait_for_members(
        &self,
        transaction: TransactionId,
        mut first_read: Option<DecisionRecord>,
        until_deadline: Option<Duration>,
    ) -> Option<Members> {
        let _waiting = self.requests.waiting_answers.token();
        let end = Instant::now() + coordinator::applied_wait(until_deadline);
        let mut applied = Members::new();
        loop {
            let record = match first_read.take() {
                Some(record) => Some(record),
                None => self.shared.table.record(transaction).ok()?,
            };
            let (unapplied, now) = (coordinator::unapplied(record.as_ref(), &applied), Instant::now());
            let Some(record) = record.filter(|_| !unapplied.is_empty() && now < end) else {
                return Some(unapplied);
            };
            let next_read = end.min(now + POLL_INTERVAL);
            let Some(active) = self.delivery_of(transaction, record) else {
                sleep_until(next_read).await;
                continue;
            };
            let mut reports = active.applied.subscribe();
            let all_applied = reports.wait_for(|applied| unapplied.is_subset(applied));
            if timeout_at(next_read, all_applied)
                .await
                .is_ok_and(|applied| applied.is_ok())
            {
                return Some(Members::new());
            }
            applied.extend(reports.borrow().iter().cloned());
        }
    }

    /// The task that delivers this decision. A leader starts it ahead of the sweep, within the same limits.
    pub(super) fn delivery_of(
        &self,
        transaction: TransactionId,
        record: DecisionRecord,
    ) -> Option<Arc<ActiveTransaction>> {
        let shared = &self.shared;
        let active = || shared.leader.running().get(&transaction).cloned();
        active().or_else(|| {
            let term = shared.leader.term().ok()?;
            if shared.usage.is_over_completing_limit()
                || !shared.participants.windows.have_room(&record.unacknowledged)
            {
                return None;
            }
            shared.resume(transaction, record, term);
            active()
        })
    }
}
