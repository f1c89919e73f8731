//! Purges the log after each snapshot, except for the entries that the receiver of a snapshot needs.
//!
//! openraft's own policy ignores transfers: under load, a follower whose transfer outlasts the retained
//! entries would need one snapshot after another. So each transfer pins the log. The pin is temporary,
//! because a transfer has a timeout, and its retry sends the newest snapshot.
//!
//! Left out: openraft postpones a purge, without a limit, while a replication stream needs its entries.

use openraft::EntryPayload;
use tokio::sync::watch;

use crate::raft::adapter::type_config::{Entry, LogId, Membership, Metrics, Raft};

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

/// The placeholder that a replication task gets when it reads from `start`, in a log that is purged up to
/// `purged`.
///
/// openraft may purge entries that a follower lacks, intending to send it a snapshot, while the replication
/// task still reads them. No ordinary result of that read works. An empty result makes openraft send a
/// heartbeat and repeat the read indefinitely. A result with only later entries leaves a gap. An error stops
/// the node. So the read returns an entry that no log contains. The [network](crate::raft::network::outbound)
/// refuses to send it, and openraft then chooses again between entries and a snapshot.
pub(in crate::raft) fn marker(start: u64, purged: &LogId) -> Entry {
    let mut log_id = *purged;
    log_id.index = start;
    let payload = EntryPayload::Membership(Membership::default());
    Entry { log_id, payload }
}

/// Recognises the marker by its membership without voters, which no real entry has.
pub(in crate::raft) fn is_marker(entry: &Entry) -> bool {
    matches!(&entry.payload, EntryPayload::Membership(membership) if membership.voter_ids().next().is_none())
}
