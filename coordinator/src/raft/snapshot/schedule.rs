//! When a node takes a snapshot, and how much free disk space it keeps for the next one.
//!
//! A snapshot rewrites the whole table, so at a fixed interval its cost for each transaction would grow with
//! the table. Instead the next snapshot is due when the log has grown by half the size of the last one. A
//! byte of log then pays for about two bytes of snapshot at every size, and the log takes less disk than
//! the snapshot.
//!
//! A full disk stops a node (R10), and the node frees space only by writing: expiry appends to the log, and
//! the log and the old snapshot are removed only after the next snapshot is complete. So a node keeps a
//! *reserve*. While its free space is below the reserve, the leader refuses new transactions, and the node
//! takes snapshots early, because each returns the space of the transactions that have expired since the
//! last. It never begins a snapshot that would fill the disk.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::LogIdOptionExt as _;
use tokio::time::{Instant, sleep};

use super::store::SnapshotStore;
use crate::process::DiskSpaceReader;
use crate::raft::adapter::runtime::run_blocking;
use crate::raft::replica::{Replica, ReplicaState};

const MIB: u64 = 1024 * 1024;
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The least log between two snapshots that are due by size. A small table is not rewritten every second.
const MIN_SPACING_BYTES: u64 = 64 * MIB;
/// A smaller snapshot is cheap, and is also due after a number of entries.
const SMALL_SNAPSHOT_BYTES: u64 = 32 * MIB;
/// While the disk is low, a node rests this many times as long as its last snapshot took.
const REST_FACTOR: u32 = 9;
const MIN_REST: Duration = Duration::from_secs(1);

/// The newest snapshot, and the applied log after it.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    snapshot_bytes: u64,
    log_bytes: u64,
    entries: u64,
}

impl Backlog {
    fn is_due(self, every_entries: u64) -> bool {
        self.log_bytes >= MIN_SPACING_BYTES.max(self.snapshot_bytes / 2)
            || (self.snapshot_bytes < SMALL_SNAPSHOT_BYTES && self.entries >= every_entries)
    }

    /// Upper estimate of the next snapshot: whatever the table has gained came through the log.
    fn next_snapshot_bytes(self) -> u64 {
        self.snapshot_bytes + self.log_bytes
    }
}

/// The free space that a node needs to finish its transactions, expire old ones, and take a snapshot.
pub(in crate::raft) struct DiskReserve {
    segment_bytes: u64,
    next_snapshot_bytes: AtomicU64,
    /// The part of the next snapshot that is on the disk already.
    written_bytes: Arc<AtomicU64>,
}

impl DiskReserve {
    /// `segment_bytes` is the step in which the log grows.
    pub(in crate::raft) fn new(segment_bytes: u64, snapshots: &SnapshotStore) -> Self {
        Self {
            segment_bytes,
            next_snapshot_bytes: AtomicU64::new(snapshots.extent().bytes),
            written_bytes: snapshots.progress(),
        }
    }

    pub(in crate::raft) fn bytes(&self, disk_bytes: u64) -> u64 {
        let snapshot = self.next_snapshot_bytes.load(Ordering::Relaxed);
        let written = self.written_bytes.load(Ordering::Relaxed);
        // sled rewrites pages as it empties them, so a sudden expiry grows the table's file by about the size
        // of what expires.
        let table_growth = snapshot;
        self.margin(disk_bytes) + table_growth + snapshot.saturating_sub(written)
    }

    /// Room for the transactions in flight, and for those that start before the leader learns of a low disk.
    fn margin(&self, disk_bytes: u64) -> u64 {
        2 * self.segment_bytes + (disk_bytes / 20).clamp(32 * MIB, 1024 * MIB)
    }
}

/// Takes the snapshots of a replica until it is dropped.
pub(in crate::raft) async fn run(
    replica: Weak<ReplicaState>,
    disk: DiskSpaceReader,
    reserve: Arc<DiskReserve>,
) {
    let mut rested_at = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(shared) = replica.upgrade() else { return };
        let replica = Replica { shared };
        let backlog = replica.backlog();
        let estimate = backlog.next_snapshot_bytes();
        reserve.next_snapshot_bytes.store(estimate, Ordering::Relaxed);
        disk.refresh();
        let (space, begun) = (disk.latest(), Instant::now());
        let is_due = match space.is_low() {
            true => backlog.entries > 0 && begun >= rested_at,
            false => backlog.is_due(replica.shared.options.snapshot_every_entries),
        };
        if !is_due {
            continue;
        }
        // The estimate ignores expiry. Without a measurement, a node would keep a large snapshot for ever,
        // although the small one that replaces it fits.
        let room = space.available.saturating_sub(reserve.margin(space.size) / 2);
        if !space.is_low() || estimate <= room || replica.snapshot_fits(room).await {
            // A failed write stops the replica, and a snapshot that outlasts the wait continues.
            let _ = replica.take_snapshot().await;
        }
        rested_at = Instant::now() + MIN_REST.max(begun.elapsed() * REST_FACTOR);
    }
}

impl Replica {
    fn backlog(&self) -> Backlog {
        let storage = &self.shared.storage;
        let snapshot = storage.snapshots().extent();
        let applied = self.metrics().last_applied.index().unwrap_or_default();
        Backlog {
            snapshot_bytes: snapshot.bytes,
            log_bytes: storage.log().bytes_between(snapshot.index, applied),
            entries: applied.saturating_sub(snapshot.index),
        }
    }

    /// Reads the whole table. A failed read stops the replica.
    async fn snapshot_fits(&self, room: u64) -> bool {
        let machine = self.shared.storage.machine().clone();
        let measured = run_blocking(self.shared.background, move || machine.measure_snapshot()).await;
        matches!(measured, Ok(Ok(bytes)) if bytes <= room)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_by_the_size_of_the_last_one_and_only_a_small_one_by_entries() {
        for (snapshot_mib, log_mib, entries, is_due) in [
            (0, 1, 999, false),
            (0, 1, 1000, true),
            (0, 64, 32, true),
            (100, 63, 1_000_000, false),
            (100, 64, 32, true),
            (2000, 999, 1_000_000, false),
            (2000, 1000, 500, true),
        ] {
            let backlog = Backlog {
                snapshot_bytes: snapshot_mib * MIB,
                log_bytes: log_mib * MIB,
                entries,
            };
            assert_eq!(backlog.is_due(1000), is_due, "{backlog:?}");
        }
    }
}
