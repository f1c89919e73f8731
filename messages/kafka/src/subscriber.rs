//! Receives messages from a topic.

use std::convert::Infallible;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use unanimo_messages::broker::{Deliveries, DeliverySender, Failure};
use unanimo_messages::{Delivery, OffsetStore, SubscribeError, Subscriber};

use crate::KafkaOptions;
use crate::member::{Membership, follow};
use crate::offsets::Subscription;
use crate::progress::KafkaReceipt;

/// Retry delay after a failure, and after one that waits for an operator.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const RETRY_REFUSAL_AFTER: Duration = Duration::from_secs(2);

/// Timeout for the last commit and for leaving the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A member of a consumer group. The processes of a service share the partitions of a topic. When a process
/// ends, the others take over its partitions, with the messages that it has not acknowledged.
///
/// Acknowledgements are committed to Kafka twice a second, and before a partition is reassigned.
#[derive(Debug)]
pub struct KafkaSubscriber {
    deliveries: Deliveries<KafkaReceipt>,
    /// Closes when the reader has ended, and has left the group.
    has_left: mpsc::Receiver<Infallible>,
}

impl KafkaSubscriber {
    /// Begins to read the messages of a topic. `name` is the name of the consumer group, which all processes
    /// of a service share.
    ///
    /// The inbox that created `offsets` stores each message's offset in the same transaction as the message's
    /// effects. After a start and after each rebalance the subscriber seeks to the first message whose offset
    /// the database lacks.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn with_offsets(options: KafkaOptions, topic: &str, name: &str, offsets: OffsetStore) -> Self {
        Self::start(options, topic, name, Some(offsets))
    }

    /// Like [`with_offsets`](Self::with_offsets), for a service whose offsets are only in Kafka.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn new(options: KafkaOptions, topic: &str, name: &str) -> Self {
        Self::start(options, topic, name, None)
    }

    fn start(options: KafkaOptions, topic: &str, name: &str, offsets: Option<OffsetStore>) -> Self {
        let prefetch = options.prefetch;
        let (membership, has_left) = mpsc::channel(1);
        let subscription = Subscription::new(options, topic, name, offsets);
        // The reader is a task of its own, which outlives a dropped subscriber to commit its last offsets.
        let reader = |sender| async { drop(tokio::spawn(read(subscription, membership, sender)).await) };
        Self {
            deliveries: Deliveries::read(prefetch, reader),
            has_left,
        }
    }
}

impl Subscriber for KafkaSubscriber {
    type Receipt = KafkaReceipt;

    async fn receive(&mut self) -> Result<Delivery<KafkaReceipt>, SubscribeError> {
        self.deliveries.receive().await
    }

    async fn acknowledge(&mut self, receipts: Vec<KafkaReceipt>) -> Result<(), SubscribeError> {
        receipts.into_iter().for_each(KafkaReceipt::acknowledge);
        Ok(())
    }

    async fn close(mut self) {
        drop(self.deliveries);
        let _ = timeout(CLOSE_TIMEOUT, self.has_left.recv()).await;
    }
}

/// Joins the group again after each failure, until the subscriber is dropped.
async fn read(subscription: Subscription, membership: Membership, deliveries: DeliverySender<KafkaReceipt>) {
    while let Err(failure) = follow(&subscription, membership.clone(), &deliveries).await {
        let delay = match failure {
            Failure::Unavailable(_) => RETRY_AFTER,
            Failure::Refused(_) => RETRY_REFUSAL_AFTER,
        };
        if deliveries.send(Err(failure.into())).await.is_err()
            || timeout(delay, deliveries.closed()).await.is_ok()
        {
            return;
        }
    }
}
