//! Tracks deliveries and acknowledgements, and the offsets that may be committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use unanimo_messages::broker::{HeldDeliveries, Hold};

use crate::record::Fingerprint;

/// A partition, and an offset in it.
pub(crate) type Position = (i32, i64);

/// Identifies a record. A truncated, restored or recreated log uses its offsets again, so only the fingerprint distinguishes a new
/// record from a redelivery.
type RecordId = (Position, Fingerprint);

/// The deliveries to a member of the group. Kafka stores a single offset for each partition, so an acknowledgement takes effect when all
/// earlier messages of the partition are acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The deliveries whose receipts are neither acknowledged nor dropped.
    pub(crate) held: Arc<HeldDeliveries<RecordId>>,
    partitions: Mutex<BTreeMap<i32, Partition>>,
}

#[derive(Debug)]
struct Partition {
    /// Delivered messages that are not acknowledged, by offset.
    open: BTreeMap<i64, Fingerprint>,
    /// The offset after the last delivered message.
    next: i64,
    committed: i64,
}

/// The receipt of a delivery, for [`KafkaSubscriber`](crate::KafkaSubscriber).
#[derive(Debug)]
pub struct KafkaReceipt {
    hold: Hold<RecordId>,
    progress: Arc<Progress>,
}

impl KafkaReceipt {
    /// Acknowledges the delivery. Has no effect if another record has taken its offset, or if the partition was reassigned: the message is
    /// then redelivered to the partition's new owner.
    pub(crate) fn acknowledge(self) {
        let ((partition, offset), fingerprint) = self.hold.position();
        if let Some(partition) = self.progress.partitions().get_mut(partition)
            && partition.open.get(offset) == Some(fingerprint)
        {
            partition.open.remove(offset);
        }
    }
}

impl Progress {
    /// Records a delivery. None if its message has a receipt already.
    pub(crate) fn deliver(
        self: &Arc<Self>,
        (partition, offset): Position,
        fingerprint: Fingerprint,
        bytes: usize,
    ) -> Option<KafkaReceipt> {
        let mut partitions = self.partitions();
        let known = partitions.entry(partition).or_insert_with(|| Partition {
            open: BTreeMap::new(),
            next: offset,
            committed: offset,
        });
        if offset < known.next {
            // The client has rewound, and reads all later offsets again. If the log was truncated, those offsets hold different records.
            known.open.retain(|open, _| *open < offset);
        }
        known.open.insert(offset, fingerprint);
        known.next = offset + 1;
        drop(partitions);
        Some(KafkaReceipt {
            hold: self.held.hold(((partition, offset), fingerprint), (), bytes)?,
            progress: Arc::clone(self),
        })
    }

    /// Removes partitions that were reassigned, or whose next message was deleted. The next delivery creates their state again.
    pub(crate) fn forget(&self, partitions: impl Iterator<Item = i32>) {
        let mut known = self.partitions();
        for partition in partitions {
            known.remove(&partition);
        }
    }

    /// The offsets to commit, for the partitions where they differ from the committed ones. After a log truncation an offset may move
    /// backwards.
    pub(crate) fn to_commit(&self) -> Vec<Position> {
        let partitions = self.partitions();
        let reached = partitions.iter().map(|(partition, known)| {
            let reached = known.open.keys().next().copied().unwrap_or(known.next);
            (*partition, reached, known.committed)
        });
        reached
            .filter(|(_, reached, committed)| reached != committed)
            .map(|(partition, reached, _)| (partition, reached))
            .collect()
    }

    pub(crate) fn record_committed(&self, offsets: &[Position]) {
        let mut partitions = self.partitions();
        for (partition, offset) in offsets {
            if let Some(known) = partitions.get_mut(partition) {
                known.committed = *offset;
            }
        }
    }

    /// For each partition, the first message whose receipt was dropped without an acknowledgement.
    pub(crate) fn dropped(&self) -> Vec<Position> {
        let partitions = self.partitions();
        // `acknowledge` removes the offset from `open` before it drops the receipt, so an acknowledged message never appears as dropped.
        let held: BTreeSet<RecordId> = self.held.all().into_iter().map(|(record, ())| record).collect();
        let dropped = partitions.iter().filter_map(|(partition, known)| {
            let open = known.open.iter();
            open.map(|(offset, fingerprint)| ((*partition, *offset), *fingerprint))
                .find(|record| !held.contains(record))
        });
        dropped.map(|(position, _)| position).collect()
    }

    fn partitions(&self) -> MutexGuard<'_, BTreeMap<i32, Partition>> {
        self.partitions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_is_committed_once_all_messages_before_it_are_acknowledged() {
        let progress = Arc::new(Progress::default());
        // Offsets have gaps where records were compacted.
        let [five, six, nine] = [5, 6, 9].map(|offset| progress.deliver((0, offset), 0, 0).unwrap());
        let other = progress.deliver((1, 2), 0, 0).unwrap();
        assert!(progress.to_commit().is_empty());
        six.acknowledge();
        assert!(progress.to_commit().is_empty());
        five.acknowledge();
        assert_eq!(progress.to_commit(), [(0, 9)]);
        nine.acknowledge();
        other.acknowledge();
        assert_eq!(progress.to_commit(), [(0, 10), (1, 3)]);
        progress.record_committed(&[(0, 10)]);
        assert_eq!(progress.to_commit(), [(1, 3)]);
        assert!(progress.dropped().is_empty());
    }

    #[test]
    fn a_reassigned_partition_starts_with_fresh_state() {
        let progress = Arc::new(Progress::default());
        let receipt = progress.deliver((0, 7), 0, 0).unwrap();
        progress.forget([0].into_iter());
        assert!(
            progress.deliver((0, 7), 0, 0).is_none(),
            "message redelivered while its receipt is held"
        );
        let next = progress.deliver((0, 8), 0, 0).unwrap();
        next.acknowledge();
        assert!(progress.to_commit().is_empty());
        receipt.acknowledge();
        assert_eq!(progress.to_commit(), [(0, 9)]);
        let late = progress.deliver((0, 9), 0, 0).unwrap();
        progress.forget([0].into_iter());
        late.acknowledge();
        assert!(progress.to_commit().is_empty());
    }

    #[test]
    fn a_message_whose_receipt_is_dropped_is_redelivered() {
        let progress = Arc::new(Progress::default());
        let [first, second, third] = [1, 2, 3].map(|offset| progress.deliver((0, offset), 0, 0).unwrap());
        drop(second);
        third.acknowledge();
        assert_eq!(progress.dropped(), [(0, 2)]);
        assert!(progress.deliver((0, 2), 0, 0).is_some());
        first.acknowledge();
        assert_eq!(progress.to_commit(), [(0, 2)]);
    }

    #[test]
    fn receipts_from_before_a_truncation_commit_no_new_record() {
        let progress = Arc::new(Progress::default());
        let [five, six, seven, eight] =
            [5, 6, 7, 8].map(|offset| progress.deliver((0, offset), 0, 0).unwrap());
        five.acknowledge();
        progress.record_committed(&[(0, 6)]);

        let new_five = progress.deliver((0, 5), 1, 0).unwrap();
        let new_six = progress.deliver((0, 6), 1, 0).unwrap();
        assert_eq!(progress.to_commit(), [(0, 5)]);
        progress.record_committed(&[(0, 5)]);
        six.acknowledge();
        seven.acknowledge();
        drop(eight);
        assert!(
            progress.dropped().is_empty(),
            "a seek to 8 would skip the new record at offset 7"
        );
        new_five.acknowledge();
        assert_eq!(progress.to_commit(), [(0, 6)]);
        new_six.acknowledge();
        assert_eq!(progress.to_commit(), [(0, 7)]);
    }
}
