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
use unanimo_core::{Members, TransactionId};

use crate::driver::Driver;
use crate::driver::state::active_transactions::ActiveTransaction;

/// Interval at which a waiting answer reads the table again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Driver {
    /// Waits until the members of a committed transaction have applied it, and returns those that have not in
    /// time. None if the answer does not wait, or the table cannot be read: the commit is reported all the
    /// same.
    pub(crate) async fn until_applied(
        &self,
        transaction: TransactionId,
        when: AnswerWhen,
        until_deadline: Option<Duration>,
    ) -> Option<Members> {
        if when.at(self.shared.level()) == AnswerWhen::Decided {
            return None;
        }
        let _waiting = self.requests.waiting_answers.token();
        let end = Instant::now() + coordinator::applied_wait(until_deadline);
        let mut applied = Members::new();
        loop {
            let record = self.shared.table.record(transaction).ok()?;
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
    fn delivery_of(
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
