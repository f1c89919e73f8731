//! The snapshots that this node is sending, or has just sent. Their receivers need the log entries after
//! them.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Minimum time that a pin outlives a successful transfer, so that the replication stream can start.
const MIN_CATCH_UP: Duration = Duration::from_secs(1);

/// The last log index of each such snapshot. Clones share their state.
#[derive(Clone, Default)]
pub(in crate::raft) struct SnapshotTransfers(watch::Sender<Vec<u64>>);

/// Drop guard: keeps the entries after a snapshot from being purged.
pub(in crate::raft) struct LogPin {
    transfers: SnapshotTransfers,
    index: u64,
    begun: Instant,
}

impl SnapshotTransfers {
    pub(in crate::raft) fn begin(&self, index: u64) -> LogPin {
        self.0.send_modify(|pinned| pinned.push(index));
        let (transfers, begun) = (self.clone(), Instant::now());
        LogPin {
            transfers,
            index,
            begun,
        }
    }

    /// Subscribes to the indexes beyond which the log must not be purged.
    pub(in crate::raft) fn subscribe(&self) -> watch::Receiver<Vec<u64>> {
        self.0.subscribe()
    }
}

impl LogPin {
    /// Extends the pin by the duration of the transfer, because the receiver has to fetch the entries that
    /// were appended during it. openraft retains them only until the first error of its stream.
    pub(in crate::raft) fn keep_for_catch_up(self) {
        tokio::spawn(async move {
            sleep(self.begun.elapsed().max(MIN_CATCH_UP)).await;
            drop(self);
        });
    }
}

impl Drop for LogPin {
    fn drop(&mut self) {
        self.transfers.0.send_modify(|pinned| {
            if let Some(place) = pinned.iter().position(|index| *index == self.index) {
                pinned.swap_remove(place);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pin_outlives_only_a_successful_transfer() {
        let transfers = SnapshotTransfers::default();
        let mut pinned = transfers.subscribe();
        for (transfer, catch_up) in [(0, 1), (90, 90)] {
            let [failed, succeeded] = [7, 7].map(|index| transfers.begin(index));
            sleep(Duration::from_secs(transfer)).await;
            let ended = Instant::now();
            drop(failed);
            succeeded.keep_for_catch_up();
            assert_eq!(*pinned.borrow(), [7]);
            assert!(
                timeout(Duration::from_secs(600), pinned.wait_for(Vec::is_empty))
                    .await
                    .is_ok()
            );
            assert_eq!(ended.elapsed().as_secs(), catch_up);
        }
    }
}
