//! Receives messages from a queue.

use std::sync::Arc;

use unanimo_messages::broker::Deliveries;
use unanimo_messages::{Delivery, SubscribeError, Subscriber};

use crate::SqsOptions;
use crate::reader::Reader;
use crate::source::{Source, SqsReceipt};

/// Receives the messages of a queue. The processes of a service share them, and each key keeps its order: SQS
/// delivers no further messages of a key to any process until the delivered ones are acknowledged.
///
/// The subscriber extends the visibility timeout of a delivery until it is acknowledged, or its receipt is
/// dropped.
#[derive(Debug)]
pub struct SqsSubscriber {
    source: Arc<Source>,
    deliveries: Deliveries<SqsReceipt>,
}

impl SqsSubscriber {
    /// Begins to receive the messages of a topic, from the queue with the topic's name and the suffix
    /// `.fifo`.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn new(options: SqsOptions, topic: &str) -> Self {
        let source = Arc::new(Source::new(options, topic));
        let read = |sender| Reader::new(Arc::clone(&source), sender).run();
        let deliveries = Deliveries::read(source.options.prefetch, read);
        Self { source, deliveries }
    }
}

impl Subscriber for SqsSubscriber {
    type Receipt = SqsReceipt;

    async fn receive(&mut self) -> Result<Delivery<SqsReceipt>, SubscribeError> {
        self.deliveries.receive().await
    }

    async fn acknowledge(&mut self, receipts: Vec<SqsReceipt>) -> Result<(), SubscribeError> {
        let handles: Vec<String> = receipts.iter().filter_map(|receipt| receipt.0.value()).collect();
        Ok(self.source.delete(&handles).await?)
    }
}
