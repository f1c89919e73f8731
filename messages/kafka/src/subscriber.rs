//! Receives messages from a topic.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::sync::mpsc;
use unanimo_messages::broker::Deliveries;
use unanimo_messages::{Delivery, OffsetStore, SubscribeError, Subscriber};

use crate::KafkaOptions;
use crate::progress::KafkaReceipt;
use crate::reader::Reader;
use crate::source::Source;

/// A member of a consumer group. The processes of a service share the partitions of a topic. When a process ends, the others take over its
/// partitions, with the messages that it has not acknowledged.
///
/// Acknowledgements are committed to Kafka twice a second, and before a partition is reassigned.
#[derive(Debug)]
pub struct KafkaSubscriber {
    deliveries: Deliveries<KafkaReceipt>,
    /// Closes when the reader has ended, and has left the group.
    has_left: mpsc::Receiver<Infallible>,
}

impl KafkaSubscriber {
    /// Begins to read the messages of a topic. `name` is the name of the consumer group, which all processes of a service share.
    ///
    /// The inbox that created `offsets` stores each message's offset in the same transaction as the message's effects. After a start and
    /// after each rebalance the subscriber seeks to the first message whose offset the database lacks.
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
        let source = Source {
            options,
            topic: topic.to_owned(),
            group: name.to_owned(),
            offsets: offsets.map(Arc::new),
            has_subscribed: AtomicBool::new(false),
            membership,
        };
        Self {
            deliveries: Deliveries::read(prefetch, |sender| Reader::new(source, sender).run()),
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
        self.has_left.recv().await;
    }
}
