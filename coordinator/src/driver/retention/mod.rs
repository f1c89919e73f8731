//! Retention of decision records and idempotency keys (R7): the leader advances cluster time, and drops
//! expired entries.
//!
//! The rules of cluster time are [`unanimo_core::coordinator::ClusterClock`]. A record is dropped when its
//! transaction is closed, a retention window has passed since it was recorded, and no member needs it. An
//! idempotency key is dropped when its transaction is forgotten.

mod expiry_scan;
pub(super) mod low_disk;

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use unanimo_core::TransactionId;
use unanimo_core::coordinator::WallClocks;
use unanimo_core::table::{Command, time_step};

use crate::driver::DriverError;
use crate::driver::state::DriverState;
use crate::driver::state::inbox::TaskRequest;
use expiry_scan::ExpiryScan;

/// How long a new cluster's leader waits for all initial nodes to report their levels before it sets the
/// first cluster time anyway.
const FIRST_SETTINGS_TIMEOUT: Duration = Duration::from_secs(600);
const SETTINGS_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval at which a leader polls the nodes' clocks until a majority has replied.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of records in a command. Their ids take 16 KiB of the log.
pub(crate) const RECORDS_PER_COMMAND: usize = 1024;
/// Maximum number of idempotency keys in a command. With their clients and transactions they take less than
/// 32 KiB of the log, and their changes fit into one entry even if a large binding refills each slot.
pub(crate) const KEYS_PER_COMMAND: usize = 128;

/// Advances cluster time and drops expired entries while this node leads.
pub(super) async fn run(weak: &Weak<DriverState>, term: u64) {
    let (mut records, mut keys) = (ExpiryScan::default(), ExpiryScan::default());
    let began = Instant::now();
    if let Some(shared) = weak.upgrade() {
        shared.time.become_leader(term);
    }
    loop {
        let Some(shared) = weak.upgrade() else { return };
        // The initial settings must be recorded before the first cluster time, because a cluster counts as
        // new only until then.
        if began.elapsed() < FIRST_SETTINGS_TIMEOUT
            && shared.is_new()
            && shared.try_initialize_settings().await.is_err()
        {
            // Meanwhile the leader accepts transactions, and needs a majority's clocks to check the
            // timestamps of their ids.
            shared.time.read(&read_clocks(&shared).await);
            drop(shared);
            sleep(SETTINGS_RETRY_INTERVAL).await;
            continue;
        }
        if let Err(error) = advance(&shared).await {
            // A failure is harmless: it only makes the table retain records for longer.
            tracing::debug!(%error, "cluster time was not advanced; retrying at the next step");
        }
        if let Err(error) = drop_expired(&shared, &mut records, &mut keys).await {
            tracing::debug!(%error, "expired records were not dropped; retrying at the next step");
        }
        let step = time_step(shared.window());
        // Polls faster until a majority's clocks are read, because until then the leader refuses ids that are
        // far ahead of cluster time.
        let delay = match shared.time.majority_time() {
            None => step.min(CLOCK_POLL_INTERVAL),
            Some(_) => step,
        };
        drop(shared);
        sleep(delay).await;
    }
}

async fn read_clocks(shared: &DriverState) -> WallClocks {
    let (now, is_first) = (shared.time.wall_clock(), shared.time.majority_time().is_none());
    shared.peers.clocks(&shared.replica, now, is_first).await
}

async fn advance(shared: &DriverState) -> Result<(), DriverError> {
    let clocks = read_clocks(shared).await;
    let (known, window, settings) = (
        shared.table.horizon()?,
        shared.window(),
        shared.replica.settings(),
    );
    match shared.time.next_horizon(&clocks, known, (settings, window)) {
        Some(horizon) => {
            let proposed_at = Instant::now();
            shared.table.propose(Command::Advance(horizon)).await?;
            shared.replica.lag().note_own_commit(proposed_at);
            if settings.is_some_and(|settings| settings.is_unused_restore()) {
                tracing::warn!(
                    since = %horizon.time.date(),
                    "this cluster replaces a lost one, which may have decided transactions that began before `since`; if `since` is not \
                     the current time, correct the clock, and restore the cluster again. Participants that have registered here then \
                     need `unanimo accept-participants`"
                );
            }
            Ok(())
        }
        None => {
            tracing::debug!(
                voters = clocks.voters,
                "cluster time not advanced: no clock readings from a majority"
            );
            Ok(())
        }
    }
}

async fn drop_expired(
    shared: &DriverState,
    records: &mut ExpiryScan<TransactionId>,
    keys: &mut ExpiryScan<Vec<u8>>,
) -> Result<(), DriverError> {
    let page = |after| {
        let page = shared.replica.scan_expired_records(after, RECORDS_PER_COMMAND);
        page.map_err(DriverError::storage)
    };
    let forget = async |transactions: Vec<TransactionId>| {
        // An abort expires even while its task delivers it to an unreachable member. The task is stopped
        // before the drop is proposed, because a proposal that times out may still be applied.
        for transaction in &transactions {
            if let Some(active) = shared.leader.running().get(transaction) {
                active.inbox.send(TaskRequest::Stop);
            }
        }
        let count = transactions.len();
        let applied = shared.table.propose(Command::Forget { transactions }).await?;
        crate::metrics::count_forgotten(count);
        Ok(applied)
    };
    records.tick(page, forget).await?;
    let page = |after| {
        let page = shared.replica.scan_expired_keys(after, KEYS_PER_COMMAND);
        page.map_err(DriverError::storage)
    };
    let release = |keys| shared.table.propose(Command::Release { keys });
    keys.tick(page, release).await
}
