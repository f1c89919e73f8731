//! Purges the log after each snapshot, except for the entries that the receiver of a snapshot needs.
//!
//! openraft's own policy ignores transfers: under load, a follower whose transfer outlasts the retained
//! entries would need one snapshot after another. So each transfer pins the log. The pin is temporary,
//! because a transfer has a timeout, and its retry sends the newest snapshot.
//!
//! Left out: openraft postpones a purge, without a limit, while a replication stream needs its entries.

use tokio::sync::watch;

use crate::raft::handle::{Metrics, Raft};

/// Runs until openraft stops. `snapshot` is the last log index of the newest snapshot, and `pinned` those of
/// the [transfers](crate::raft::snapshot::transfers).
pub(in crate::raft) async fn run(
    raft: Raft,
    mut snapshot: watch::Receiver<u64>,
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
        let index = *snapshot.borrow_and_update();
        // openraft purges only up to the snapshot that it knows.
        let is_known = |metrics: &Metrics| metrics.snapshot.map_or(0, |last| last.index) >= index;
        if raft.wait(None).metrics(is_known, "snapshot known").await.is_err() {
            return;
        }
        let wanted = index.saturating_sub(keep_entries);
        let up_to = pinned.borrow_and_update().iter().copied().fold(wanted, u64::min);
        if up_to > purged {
            let Ok(()) = raft.trigger().purge_log(up_to).await else {
                return;
            };
            purged = up_to;
        }
    }
}
