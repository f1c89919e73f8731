//! Receives messages from a subscription.

use google_cloud_pubsub::subscriber::ShutdownToken;
use tokio::sync::watch;
use unanimo_messages::broker::Deliveries;
use unanimo_messages::{Delivery, SubscribeError, Subscriber};

use crate::PubSubOptions;
use crate::reader::{PubSubReceipt, Reader};

/// Receives the messages of a subscription. The processes of a service share them, and each key keeps its
/// order: Pub/Sub gives a key to another process only when its delivered messages are acknowledged, or
/// redelivers them first.
///
/// The subscriber extends the deadline of a delivery until it is acknowledged, or its receipt is dropped.
#[derive(Debug)]
pub struct PubSubSubscriber {
    deliveries: Deliveries<PubSubReceipt>,
    shutdown: watch::Receiver<Option<ShutdownToken>>,
}

impl PubSubSubscriber {
    /// Begins to receive the messages of a topic. Each service needs its own `subscription` for each topic,
    /// such as `billing-orders`. If it is missing and the topic has no other, the subscriber creates it.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn new(options: PubSubOptions, topic: &str, subscription: &str) -> Self {
        let (tokens, shutdown) = watch::channel(None);
        let prefetch = options.prefetch;
        let read = |sender| Reader::new(options, topic, subscription, sender, tokens).run();
        Self {
            deliveries: Deliveries::read(prefetch, read),
            shutdown,
        }
    }
}

impl Subscriber for PubSubSubscriber {
    type Receipt = PubSubReceipt;

    async fn receive(&mut self) -> Result<Delivery<PubSubReceipt>, SubscribeError> {
        self.deliveries.receive().await
    }

    /// Google's client sends acknowledgements in batches, ten times a second, and reports no failure. A lost
    /// one causes a redelivery.
    async fn acknowledge(&mut self, receipts: Vec<PubSubReceipt>) -> Result<(), SubscribeError> {
        receipts.into_iter().for_each(PubSubReceipt::acknowledge);
        Ok(())
    }

    /// Waits until all receipts are acknowledged or dropped, and the client has told Pub/Sub so.
    async fn close(self) {
        drop(self.deliveries);
        let stream = self.shutdown.borrow().clone();
        if let Some(stream) = stream {
            stream.shutdown().await;
        }
    }
}
