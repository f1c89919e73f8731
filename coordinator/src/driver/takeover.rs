//! Leadership: a new leader catches up, then resumes delivery of the decisions that members have yet to
//! acknowledge.

use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use unanimo_core::TransactionId;

use super::retention;
use super::state::DriverState;
use crate::raft::{Leadership, Replica};

/// Interval of the leader's quorum check.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Delay between two sweeps of the table for unacknowledged decisions that no task delivers. A sweep reads
/// one page per quorum check, to bound its cost. It skips the delays after a takeover, and when a member
/// becomes reachable again.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);
/// Records in a page.
const PAGE: usize = 256;

/// Runs the takeover, the sweep and retention in every term in which this node is elected, until the driver
/// is dropped.
pub(super) async fn run_leader_loop(weak: Weak<DriverState>, quorum_timeout: Duration) {
    let Some(mut leadership) = weak.upgrade().map(|shared| shared.replica.leadership()) else {
        return;
    };
    loop {
        let Ok(term) = leadership
            .wait_for(|now| now.this_node_leads)
            .await
            .map(|now| now.term)
        else {
            return;
        };
        let Some(shared) = weak.upgrade() else { return };
        // Without the barrier, a transaction whose decision is not yet applied here would run again.
        if let Err(error) = shared.replica.read_barrier().await {
            tracing::debug!(term, ?error, "not ready to lead");
            drop(shared);
            sleep(Duration::from_millis(5)).await;
            continue;
        }
        shared.initialize_settings(term).await;
        tracing::info!(term, "leading");
        shared.participants.take_over();
        shared.open_gate();
        shared.leader.become_ready(term);
        drop(shared);
        // Cancel safe: retention may stop at any point.
        tokio::select! {
            () = lead(&weak, term, &mut leadership, quorum_timeout) => {}
            () = retention::run(&weak, term) => {}
        }
        let Some(shared) = weak.upgrade() else { return };
        shared.leader.step_down();
        shared.gate.close();
        shared.participants.hand_over();
        tracing::info!(term, "leadership lost");
    }
}

/// Sweeps until another term begins or the quorum is lost.
async fn lead(
    weak: &Weak<DriverState>,
    term: u64,
    leadership: &mut tokio::sync::watch::Receiver<Leadership>,
    quorum_timeout: Duration,
) {
    let mut next_page = Instant::now();
    let mut sweep = Sweep::after_takeover();
    loop {
        let Some(shared) = weak.upgrade() else { return };
        let still_leads = {
            let now = leadership.borrow_and_update();
            now.this_node_leads && now.term == term
        };
        if !still_leads || !has_quorum(&shared.replica, quorum_timeout) {
            return;
        }
        if Instant::now() >= next_page {
            let delay = sweep.next_page(&shared, term).await;
            next_page = Instant::now() + delay;
            if delay.is_zero() {
                // Checks the leadership before the next page.
                continue;
            }
        }
        let sweep_due = shared.participants.windows.sweep_due();
        drop(shared);
        // Cancel safe: `changed` only marks the value as seen, and `Notify` keeps a notification that is not
        // taken.
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            () = sweep_due.notified() => {
                sweep.skip_delays();
                next_page = Instant::now();
            }
            () = sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Whether a majority has confirmed this leader within the timeout. Also true if the time of the last
/// confirmation is unknown.
fn has_quorum(replica: &Replica, timeout: Duration) -> bool {
    let since_quorum = replica.status().since_quorum_ms;
    since_quorum.is_none_or(|since| u128::from(since) < timeout.as_millis())
}

/// Repeated passes over the decisions that members have yet to acknowledge.
struct Sweep {
    /// The end of the last page; none at the start of a pass.
    after: Option<TransactionId>,
    /// The number of passes without delays, including the current one.
    urgent_passes: u8,
}

impl Sweep {
    fn after_takeover() -> Self {
        Self {
            after: None,
            urgent_passes: 1,
        }
    }

    /// Skips the delays in this pass and the next, because the decisions of a member that is reachable again
    /// may be anywhere in the table.
    fn skip_delays(&mut self) {
        self.urgent_passes = 2;
    }

    /// Resumes delivery for one page of decisions, left by an earlier leader or deferred because a member was
    /// unreachable. Returns the delay before the next page. The cursor is kept even if a page is cut short,
    /// so that the first decisions cannot starve later ones.
    async fn next_page(&mut self, shared: &Arc<DriverState>, term: u64) -> Duration {
        let page = match shared.replica.unended_async(self.after, PAGE).await {
            Ok(page) => page,
            Err(error) => {
                tracing::error!(%error, "cannot scan the table for unfinished transactions");
                return SWEEP_INTERVAL;
            }
        };
        if page.is_empty() {
            self.after = None;
            self.urgent_passes = self.urgent_passes.saturating_sub(1);
            return if self.urgent_passes > 0 {
                Duration::ZERO
            } else {
                SWEEP_INTERVAL
            };
        }
        for (transaction, record) in page {
            // Deliberately exceeds the limit by one. A task whose member is unreachable returns its delivery
            // to the sweep only above the limit, and that makes room for other deliveries.
            if shared.usage.is_over_completing_limit() {
                return CHECK_INTERVAL;
            }
            self.after = Some(transaction);
            // The record is read again below, because the page may be stale: since the page was read, a task
            // may have recorded its acknowledgements and ended.
            if shared.leader.runs(transaction)
                || !shared.participants.windows.have_room(&record.unacknowledged)
            {
                continue;
            }
            if let Ok(Some(record)) = shared.table.record(transaction) {
                shared.resume(transaction, record, term);
            }
        }
        if self.urgent_passes > 0 {
            Duration::ZERO
        } else {
            CHECK_INTERVAL
        }
    }
}
