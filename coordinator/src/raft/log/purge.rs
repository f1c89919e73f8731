//! Purges the log after each snapshot, except for the entries that the receiver of a snapshot needs.
//!
//! Some entries stay behind the snapshot, so that a follower with a short lag needs no snapshot. They are
//! limited in number and in bytes, because one entry may have megabytes. The limit in bytes grows with the
//! snapshot, whose transfer it avoids.
//!
//! openraft's own policy ignores transfers: under load, a follower whose transfer outlasts the retained
//! entries would need one snapshot after another. So each transfer pins the log. The pin is temporary,
//! because a transfer has a timeout, and its retry sends the newest snapshot.
//!
//! Left out: openraft postpones a purge, without a limit, while a replication stream needs its entries.

use tokio::sync::watch;

use super::store::LogStore;
use crate::raft::adapter::type_config::Metrics;
use crate::raft::snapshot::store::SnapshotExtent;
use crate::raft::state_machine::Raft;

/// The least limit on the bytes of log behind a snapshot.
const MIN_KEPT_BYTES: u64 = 16 * 1024 * 1024;

/// Runs until openraft stops. `snapshot` is the newest snapshot, and `pinned` has the last log indexes of the
/// [transfers](crate::raft::snapshot::transfers).
pub(in crate::raft) async fn run(
    raft: Raft,
    log: LogStore,
    mut snapshot: watch::Receiver<SnapshotExtent>,
    mut pinned: watch::Receiver<Vec<u64>>,
    keep_entries: u64,
) {
    let mut purged = 0;
    loop {
        // Both arms are cancel safe.
        tokio::select! {
            biased;
            Ok(()) = snapshot.changed() => {}
            Ok(()) = pinned.changed() => {}
            else => return,
        }
        let SnapshotExtent { index, bytes } = *snapshot.borrow_and_update();
        // openraft purges only up to the snapshot that it knows.
        let is_known = |metrics: &Metrics| metrics.snapshot.map_or(0, |last| last.index) >= index;
        if raft.wait(None).metrics(is_known, "snapshot known").await.is_err() {
            return;
        }
        let by_bytes = log.purge_limit(index, MIN_KEPT_BYTES.max(bytes / 8));
        let wanted = index.saturating_sub(keep_entries).max(by_bytes);
        let up_to = pinned.borrow_and_update().iter().copied().fold(wanted, u64::min);
        if up_to > purged {
            let Ok(()) = raft.trigger().purge_log(up_to).await else {
                return;
            };
            purged = up_to;
        }
    }
}
