//! Tracks deliveries and acknowledgements, and the offsets that may be committed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use unanimo_messages::broker::{DeliveryGuard, OutstandingDeliveries};

/// A partition, and an offset in it.
pub(crate) type Position = (i32, i64);

/// The epoch of a partition of which no record has been read.
pub(crate) const NO_EPOCH: i32 = -1;

/// A position, and what has been read before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    /// No record before the offset has a later leader epoch, unless the log was truncated.
    pub(crate) epoch: i32,
    /// The largest [layout](crate::layout) whose records need not wait.
    pub(crate) layout: i32,
}

impl Cursor {
    pub(crate) fn position(&self) -> Position {
        (self.partition, self.offset)
    }
}

/// A partition's wait at the first record of a new [layout](crate::layout).
#[derive(Debug)]
pub(crate) struct Hold {
    pub(crate) layout: i32,
    pub(crate) until: Until,
}

/// What the group has to acknowledge before a hold ends.
#[derive(Debug, PartialEq)]
pub(crate) enum Until {
    /// The records of the other partitions before this time, whose offsets are not looked up yet.
    Time(i64),
    Offsets(Vec<Position>),
}

/// The deliveries to a member of the group. Kafka stores a single offset for each partition, so an
/// acknowledgement takes effect when all earlier messages of the partition are acknowledged.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// The deliveries whose receipts are neither acknowledged nor dropped.
    pub(crate) outstanding: Arc<OutstandingDeliveries<Position>>,
    /// The assigned partitions.
    partitions: Mutex<BTreeMap<i32, Partition>>,
}

#[derive(Debug)]
struct Partition {
    /// The offsets of delivered messages that are not acknowledged.
    open: BTreeSet<i64>,
    /// The offset from which the client reads on.
    next: i64,
    committed: Option<i64>,
    /// Whether no record has arrived since a seek. Until then the client reports its position from before the
    /// seek.
    is_seeking: bool,
    /// As in a [`Cursor`].
    epoch: i32,
    layout: i32,
    /// During a hold the client reads on, and its records are discarded.
    hold: Option<Hold>,
}

/// The receipt of a delivery, for [`KafkaSubscriber`](crate::KafkaSubscriber).
#[derive(Debug)]
pub struct KafkaReceipt {
    guard: DeliveryGuard<Position>,
    progress: Arc<Progress>,
}

impl KafkaReceipt {
    /// Acknowledges the delivery. Has no effect if the partition was reassigned: the message is then
    /// redelivered to its new owner.
    pub(crate) fn acknowledge(self) {
        let (partition, offset) = self.guard.position();
        if let Some(partition) = self.progress.partitions().get_mut(partition) {
            partition.open.remove(offset);
        }
    }
}

impl Progress {
    /// Replaces the assigned partitions.
    pub(crate) fn assign(&self, cursors: &[Cursor]) {
        let start = |cursor: &Cursor| {
            let known = Partition {
                open: BTreeSet::new(),
                next: cursor.offset,
                committed: None,
                is_seeking: false,
                epoch: cursor.epoch,
                layout: cursor.layout,
                hold: None,
            };
            (cursor.partition, known)
        };
        *self.partitions() = cursors.iter().map(start).collect();
    }

    /// Whether this epoch is later than that of all records that have been read.
    pub(crate) fn is_new_epoch(&self, partition: i32, epoch: i32) -> bool {
        self.partitions()
            .get(&partition)
            .is_some_and(|known| known.epoch < epoch)
    }

    pub(crate) fn set_epoch(&self, partition: i32, epoch: i32) {
        if let Some(known) = self.partitions().get_mut(&partition) {
            known.epoch = epoch;
        }
    }

    /// Whether a record with this layout has to begin a hold.
    pub(crate) fn needs_hold(&self, partition: i32, layout: i32) -> bool {
        let partitions = self.partitions();
        partitions
            .get(&partition)
            .is_some_and(|known| known.hold.is_none() && known.layout < layout)
    }

    /// Delivers no record from this position on, until [`release`](Self::release).
    pub(crate) fn hold(&self, (partition, offset): Position, hold: Hold) {
        if let Some(known) = self.partitions().get_mut(&partition) {
            (known.next, known.is_seeking, known.hold) = (offset, false, Some(hold));
        }
    }

    pub(crate) fn has_hold(&self) -> bool {
        self.partitions().values().any(|known| known.hold.is_some())
    }

    /// The held partitions whose offsets are not looked up yet, each with its time.
    pub(crate) fn unresolved_holds(&self) -> Vec<(i32, i64)> {
        let unresolved = |(partition, known): (&i32, &Partition)| match known.hold.as_ref()?.until {
            Until::Time(time_ms) => Some((*partition, time_ms)),
            Until::Offsets(_) => None,
        };
        self.partitions().iter().filter_map(unresolved).collect()
    }

    /// Replaces the time of a hold by its offsets, unless the hold has ended during the look-up.
    pub(crate) fn resolve_hold(&self, partition: i32, time_ms: i64, offsets: Vec<Position>) {
        if let Some(Partition { hold: Some(hold), .. }) = self.partitions().get_mut(&partition)
            && hold.until == Until::Time(time_ms)
        {
            hold.until = Until::Offsets(offsets);
        }
    }

    /// Ends the holds all of whose offsets the group has reached. The client has to seek to the result.
    pub(crate) fn release(&self, is_reached: impl Fn(&Position) -> bool) -> Vec<Cursor> {
        self.select(|_, known| {
            let hold = known.hold.take_if(
                |hold| matches!(&hold.until, Until::Offsets(offsets) if offsets.iter().all(&is_reached)),
            )?;
            (known.layout, known.is_seeking) = (hold.layout, true);
            Some(known.next)
        })
    }

    /// Records a delivery. Returns its receipt, and the offset after the previous record. None if the message
    /// has a receipt already, or its partition is held.
    pub(crate) fn deliver(
        self: &Arc<Self>,
        (partition, offset): Position,
        bytes: usize,
    ) -> Option<(KafkaReceipt, i64)> {
        let mut partitions = self.partitions();
        let known = partitions
            .get_mut(&partition)
            .filter(|known| known.hold.is_none())?;
        let from = known.next.min(offset);
        known.open.insert(offset);
        (known.next, known.is_seeking) = (offset + 1, false);
        let guard = self.outstanding.add((partition, offset), (), bytes)?;
        Some((
            KafkaReceipt {
                guard,
                progress: Arc::clone(self),
            },
            from,
        ))
    }

    /// Advances to the client's position, over aborted records and the markers of transactions. Otherwise
    /// their expiry would look like a loss of unread messages.
    pub(crate) fn skip_to(&self, (partition, offset): Position) {
        if let Some(known) = self
            .partitions()
            .get_mut(&partition)
            .filter(|known| !known.is_seeking && known.hold.is_none())
        {
            known.next = known.next.max(offset);
        }
    }

    /// The offset from which the client reads each partition.
    pub(crate) fn positions(&self) -> Vec<Position> {
        let cursors = self.select(|_, known| Some(known.next));
        cursors.iter().map(Cursor::position).collect()
    }

    /// The targets of the seeks after which no record has arrived.
    pub(crate) fn seeks(&self) -> Vec<Cursor> {
        self.select(|_, known| known.is_seeking.then_some(known.next))
    }

    /// The offsets to commit, for the partitions where they differ from the committed ones.
    pub(crate) fn to_commit(&self) -> Vec<Cursor> {
        self.select(|_, known| {
            Some(*known.open.first().unwrap_or(&known.next))
                .filter(|reached| Some(*reached) != known.committed)
        })
    }

    pub(crate) fn record_committed(&self, cursors: &[Cursor]) {
        let mut partitions = self.partitions();
        for Cursor {
            partition, offset, ..
        } in cursors
        {
            if let Some(known) = partitions.get_mut(partition) {
                known.committed = Some(*offset);
            }
        }
    }

    /// Rewinds each partition to the first message whose receipt was dropped without an acknowledgement. The
    /// client has to seek there.
    pub(crate) fn rewind(&self) -> Vec<Cursor> {
        self.select(|partition, known| {
            // `acknowledge` removes the offset from `open` before it drops the receipt, so an acknowledged
            // message never looks dropped.
            let outstanding: BTreeSet<Position> = self
                .outstanding
                .all()
                .into_iter()
                .map(|(position, ())| position)
                .collect();
            let dropped = *known
                .open
                .iter()
                .find(|offset| !outstanding.contains(&(partition, **offset)))?;
            known.open.retain(|offset| *offset < dropped);
            (known.next, known.is_seeking, known.hold) = (dropped, true, None);
            Some(dropped)
        })
    }

    fn select(&self, offset: impl Fn(i32, &mut Partition) -> Option<i64>) -> Vec<Cursor> {
        let mut partitions = self.partitions();
        partitions
            .iter_mut()
            .filter_map(|(partition, known)| {
                Some(Cursor {
                    partition: *partition,
                    offset: offset(*partition, known)?,
                    epoch: known.epoch,
                    layout: known.layout,
                })
            })
            .collect()
    }

    fn partitions(&self) -> MutexGuard<'_, BTreeMap<i32, Partition>> {
        self.partitions.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(&(partition, offset): &Position) -> Cursor {
        Cursor {
            partition,
            offset,
            epoch: NO_EPOCH,
            layout: 2,
        }
    }

    fn positions(cursors: Vec<Cursor>) -> Vec<Position> {
        cursors.iter().map(Cursor::position).collect()
    }

    fn assigned(positions: &[Position]) -> Arc<Progress> {
        let progress = Arc::new(Progress::default());
        let cursors: Vec<Cursor> = positions.iter().map(cursor).collect();
        progress.assign(&cursors);
        progress.record_committed(&cursors);
        progress
    }

    #[test]
    fn a_held_partition_stays_at_its_record_until_the_others_have_caught_up() {
        let progress = assigned(&[(0, 4)]);
        assert!(!progress.needs_hold(0, 2) && progress.needs_hold(0, 3));
        // A transaction's marker has the offset 4.
        progress.hold(
            (0, 5),
            Hold {
                layout: 3,
                until: Until::Time(100),
            },
        );
        assert!(progress.deliver((0, 6), 0).is_none());
        progress.skip_to((0, 7));
        assert_eq!(positions(progress.to_commit()), [(0, 5)]);
        // A look-up for an earlier hold does not count.
        progress.resolve_hold(0, 99, Vec::new());
        assert!(progress.release(|_| true).is_empty());
        assert_eq!(progress.unresolved_holds(), [(0, 100)]);
        progress.resolve_hold(0, 100, vec![(1, 7)]);
        assert!(progress.release(|_| false).is_empty());
        assert_eq!(positions(progress.release(|_| true)), [(0, 5)]);
        assert!(!progress.needs_hold(0, 3) && progress.deliver((0, 5), 0).is_some());
    }

    #[test]
    fn an_offset_is_committed_once_all_messages_before_it_are_acknowledged() {
        let progress = assigned(&[(0, 5), (1, 2)]);
        // Offsets have gaps where records were compacted.
        let [five, six, nine] = [5, 6, 9].map(|offset| progress.deliver((0, offset), 0).unwrap());
        assert_eq!([five.1, six.1, nine.1], [5, 6, 7]);
        six.0.acknowledge();
        assert!(progress.to_commit().is_empty());
        five.0.acknowledge();
        assert_eq!(positions(progress.to_commit()), [(0, 9)]);
        nine.0.acknowledge();
        progress.skip_to((1, 3));
        assert_eq!(positions(progress.to_commit()), [(0, 10), (1, 3)]);
        assert!(progress.rewind().is_empty());
    }

    #[test]
    fn an_outstanding_message_is_not_redelivered_after_a_rebalance() {
        let progress = assigned(&[(0, 7)]);
        let (receipt, _) = progress.deliver((0, 7), 0).unwrap();
        progress.assign(&[cursor(&(0, 7))]);
        assert!(progress.deliver((0, 7), 0).is_none());
        progress.deliver((0, 8), 0).unwrap().0.acknowledge();
        assert_eq!(positions(progress.to_commit()), [(0, 7)]);
        receipt.acknowledge();
        assert_eq!(positions(progress.to_commit()), [(0, 9)]);
    }

    #[test]
    fn a_stale_position_does_not_skip_a_dropped_receipt() {
        let progress = assigned(&[(0, 1)]);
        let [first, second, third] = [1, 2, 3].map(|offset| progress.deliver((0, offset), 0).unwrap().0);
        drop(second);
        first.acknowledge();
        third.acknowledge();
        assert_eq!(positions(progress.rewind()), [(0, 2)]);
        progress.skip_to((0, 4));
        assert_eq!(positions(progress.to_commit()), [(0, 2)]);
        assert!(progress.rewind().is_empty());
    }
}
