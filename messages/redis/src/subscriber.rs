//! Receives messages from a stream.

use std::sync::Arc;

use unanimo_messages::broker::Deliveries;
use unanimo_messages::{Delivery, SubscribeError, Subscriber};

use crate::RedisOptions;
use crate::reader::Reader;
use crate::source::{RedisReceipt, Source};

/// A member of a consumer group with a single active consumer: one member reads the stream in order, and a
/// standby takes over when that member stops.
///
/// The deadline of a delivery is extended until it is acknowledged, or its receipt is dropped.
#[derive(Debug)]
pub struct RedisSubscriber {
    source: Arc<Source>,
    deliveries: Deliveries<RedisReceipt>,
}

impl RedisSubscriber {
    /// Begins to read the messages of a topic. `name` is the name of the consumer group, which all processes
    /// of a service share. The subscriber creates the group if it is missing.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn new(options: RedisOptions, topic: &str, name: &str) -> Self {
        let source = Arc::new(Source::new(options, topic, name));
        let read = |sender| Reader::new(Arc::clone(&source), sender).run();
        let deliveries = Deliveries::read(source.options.prefetch, read);
        Self { source, deliveries }
    }
}

impl Subscriber for RedisSubscriber {
    type Receipt = RedisReceipt;

    async fn receive(&mut self) -> Result<Delivery<RedisReceipt>, SubscribeError> {
        self.deliveries.receive().await
    }

    async fn acknowledge(&mut self, receipts: Vec<RedisReceipt>) -> Result<(), SubscribeError> {
        let ids: Vec<String> = receipts
            .iter()
            .map(|receipt| receipt.0.position().clone())
            .collect();
        Ok(self.source.acknowledge(&ids).await?)
    }
}
