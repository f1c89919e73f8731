//! The deliveries of a subscription, from their arrival until their acknowledgement.
//!
//! Most adapters read ahead of their consumer, in a task of their own, which [`Deliveries`] starts. A
//! delivery is *outstanding* until its receipt is acknowledged or dropped. [`OutstandingDeliveries`] lists
//! these, so that the task can extend their deadlines at the broker, and stops reading when there are too
//! many.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

use super::options::prefetch_limit;
use crate::{Delivery, SubscribeError};

/// The task's end of the queue, for deliveries and errors.
pub type DeliverySender<R> = mpsc::Sender<Result<Delivery<R>, SubscribeError>>;

/// A queue of deliveries, filled by a task that is cancelled when the queue is dropped.
#[derive(Debug)]
pub struct Deliveries<R> {
    queue: mpsc::Receiver<Result<Delivery<R>, SubscribeError>>,
    _reader: JoinSet<()>,
}

impl<R> Deliveries<R> {
    /// Starts the task, which queues at most `prefetch` deliveries.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn read<F>(prefetch: usize, reader: impl FnOnce(DeliverySender<R>) -> F) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, queue) = mpsc::channel(prefetch_limit(prefetch));
        let mut task = JoinSet::new();
        task.spawn(reader(sender));
        Self { queue, _reader: task }
    }

    /// Waits for the next delivery. Cancel-safe.
    ///
    /// # Errors
    ///
    /// The task has sent an error, or has ended.
    pub async fn receive(&mut self) -> Result<Delivery<R>, SubscribeError> {
        self.queue.recv().await.unwrap_or_else(|| {
            let reason =
                "the subscription's reader task has ended: restart the service, and look for a panic in its log".to_owned();
            Err(SubscribeError::Unavailable { reason })
        })
    }
}

/// Total size of the outstanding deliveries at which the subscription stops receiving. The last receive may
/// exceed it.
const BYTES: usize = 32 << 20;

/// Deliveries by their position at the broker. Each is removed when its [`DeliveryGuard`] is dropped. Until
/// then the subscription extends the delivery's deadline, and ignores redeliveries of the message.
#[derive(Debug)]
pub struct OutstandingDeliveries<P, V = ()> {
    deliveries: Mutex<BTreeMap<P, OutstandingDelivery<V>>>,
    released: Notify,
}

#[derive(Debug)]
struct OutstandingDelivery<V> {
    value: V,
    bytes: usize,
}

/// The remaining capacity of an [`OutstandingDeliveries`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// Remaining deliveries.
    pub messages: usize,
    /// Remaining bytes. The last delivery may exceed this limit.
    pub bytes: usize,
}

impl<P, V> Default for OutstandingDeliveries<P, V> {
    fn default() -> Self {
        Self {
            deliveries: Mutex::default(),
            released: Notify::new(),
        }
    }
}

impl<P: Ord + Clone, V: Clone> OutstandingDeliveries<P, V> {
    /// Adds a delivery. If the message is outstanding already, replaces its value and returns None. The
    /// value, such as a receipt handle, is replaced because the broker may accept only that of the latest
    /// delivery.
    pub fn add(self: &Arc<Self>, position: P, value: V, bytes: usize) -> Option<DeliveryGuard<P, V>> {
        let delivered = OutstandingDelivery { value, bytes };
        let earlier = self.deliveries().insert(position.clone(), delivered);
        if earlier.is_some() {
            return None;
        }
        Some(DeliveryGuard {
            outstanding: Arc::clone(self),
            position,
        })
    }

    /// All outstanding deliveries, by position.
    pub fn all(&self) -> Vec<(P, V)> {
        let deliveries = self.deliveries();
        let copy =
            |(position, delivery): (&P, &OutstandingDelivery<V>)| (position.clone(), delivery.value.clone());
        deliveries.iter().map(copy).collect()
    }

    /// The number of outstanding deliveries.
    pub fn count(&self) -> usize {
        self.deliveries().len()
    }

    /// Waits until the outstanding deliveries number fewer than `prefetch` and total less than 32 MiB. Only
    /// one task may wait.
    pub async fn room(&self, prefetch: usize) -> Room {
        loop {
            let room = {
                let deliveries = self.deliveries();
                let bytes: usize = deliveries.values().map(|delivery| delivery.bytes).sum();
                Room {
                    messages: prefetch_limit(prefetch).saturating_sub(deliveries.len()),
                    bytes: BYTES.saturating_sub(bytes),
                }
            };
            if room.messages > 0 && room.bytes > 0 {
                return room;
            }
            self.released.notified().await;
        }
    }
}

impl<P, V> OutstandingDeliveries<P, V> {
    fn deliveries(&self) -> MutexGuard<'_, BTreeMap<P, OutstandingDelivery<V>>> {
        self.deliveries.lock()
    }
}

/// Guard of a delivery in an [`OutstandingDeliveries`], which removes the delivery when the guard is dropped.
pub struct DeliveryGuard<P: Ord, V = ()> {
    outstanding: Arc<OutstandingDeliveries<P, V>>,
    position: P,
}

impl<P: Ord, V> DeliveryGuard<P, V> {
    /// The message's position at the broker.
    pub fn position(&self) -> &P {
        &self.position
    }

    /// The value stored with the message's latest delivery.
    pub fn value(&self) -> Option<V>
    where
        V: Clone,
    {
        let deliveries = self.outstanding.deliveries();
        Some(deliveries.get(&self.position)?.value.clone())
    }
}

impl<P: Ord + fmt::Debug, V> fmt::Debug for DeliveryGuard<P, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DeliveryGuard").field(&self.position).finish()
    }
}

impl<P: Ord, V> Drop for DeliveryGuard<P, V> {
    fn drop(&mut self) {
        self.outstanding.deliveries().remove(&self.position);
        self.outstanding.released.notify_one();
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_delivery_is_added_once_and_makes_room_when_it_is_dropped() {
        let outstanding = Arc::new(OutstandingDeliveries::default());
        let (first, second) = (
            outstanding.add(1, 'a', 0).unwrap(),
            outstanding.add(2, 'b', 0).unwrap(),
        );
        assert!(outstanding.add(1, 'c', 0).is_none());
        assert_eq!(outstanding.all(), [(1, 'c'), (2, 'b')]);
        assert_eq!(first.value(), Some('c'));
        assert_eq!(outstanding.room(5).await.messages, 3);
        let (room, ()) = tokio::join!(outstanding.room(2), async { drop(first) });
        assert_eq!((room.messages, outstanding.count()), (1, 1));
        assert_eq!(*second.position(), 2);
        assert!(outstanding.add(1, 'd', 0).is_some());
    }

    #[test]
    fn a_prefetch_of_zero_allows_one_delivery() {
        let outstanding = OutstandingDeliveries::<u8>::default();
        assert_eq!(
            outstanding.room(0).now_or_never().map(|room| room.messages),
            Some(1)
        );
    }

    #[tokio::test]
    async fn outstanding_deliveries_count_against_the_byte_limit() {
        let outstanding = Arc::new(OutstandingDeliveries::default());
        let first = outstanding.add(1, (), BYTES - 1).unwrap();
        assert_eq!(
            outstanding.room(9).await,
            Room {
                messages: 8,
                bytes: 1
            }
        );
        let _second = outstanding.add(2, (), 7).unwrap();
        let (room, ()) = tokio::join!(outstanding.room(9), async { drop(first) });
        assert_eq!(room.bytes, BYTES - 7);
    }
}
