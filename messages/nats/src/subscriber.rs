//! Receives messages from a stream.

use std::sync::Arc;

use async_nats::jetstream::AckKind;
use unanimo_messages::broker::Deliveries;
use unanimo_messages::{Delivery, SubscribeError, Subscriber};

use crate::NatsOptions;
use crate::reader::Reader;
use crate::source::{NatsReceipt, Source};

/// A durable pull consumer of JetStream. One process reads it at a time, in the order of the stream, and
/// another process with the same consumer name takes over when that process ends.
///
/// The deadline of a delivery is extended until it is acknowledged, or its receipt is dropped. If the
/// connection is lost first, or another process takes over, the message is redelivered.
#[derive(Debug)]
pub struct NatsSubscriber {
    source: Arc<Source>,
    deliveries: Deliveries<NatsReceipt>,
}

impl NatsSubscriber {
    /// Begins to read the messages of a topic. `name` is the name of the consumer, which all processes of a
    /// service share. The subscriber creates the consumer if it is missing.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    pub fn new(options: NatsOptions, topic: &str, name: &str) -> Self {
        let source = Arc::new(Source::new(options, topic, name));
        let read = |sender| Reader::new(Arc::clone(&source), sender).run();
        let deliveries = Deliveries::read(source.options.prefetch, read);
        Self { source, deliveries }
    }
}

impl Subscriber for NatsSubscriber {
    type Receipt = NatsReceipt;

    async fn receive(&mut self) -> Result<Delivery<NatsReceipt>, SubscribeError> {
        self.deliveries.receive().await
    }

    async fn acknowledge(&mut self, receipts: Vec<NatsReceipt>) -> Result<(), SubscribeError> {
        // Drops the guards before the acknowledgement. Otherwise the reader would count these messages as
        // unacknowledged after the server has removed them, and could overlook that others are still missing.
        let deliveries = receipts
            .into_iter()
            .filter_map(|NatsReceipt(guard)| guard.value());
        Ok(self
            .source
            .acknowledge(deliveries.collect(), AckKind::Ack)
            .await?)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use async_nats::datetime::DateTime;
    use futures::FutureExt as _;
    use tokio::net::TcpListener;

    use super::*;
    use crate::session::tests::accept_handshake;
    use crate::source::{LatestDelivery, Lease};

    #[tokio::test]
    async fn a_guard_is_dropped_before_its_acknowledgement_is_sent() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = NatsOptions::new(format!("nats://{}", server.local_addr().unwrap()));
        let mut subscriber = NatsSubscriber::new(options, "orders", "billing");
        let source = Arc::clone(&subscriber.source);
        let (connection, _client) = tokio::join!(source.connection(), accept_handshake(&server));
        let connection = connection.unwrap();
        source.lease.send_replace(Some(Lease { epoch: 1, connection }));
        let delivery = LatestDelivery {
            acknowledge_at: "answer".into(),
            epoch: 1,
        };
        let receipt = NatsReceipt(
            source
                .outstanding
                .add((1, DateTime::UNIX_EPOCH), delivery, 0)
                .unwrap(),
        );
        let mut acknowledging = pin!(subscriber.acknowledge(vec![receipt]));
        assert!(acknowledging.as_mut().now_or_never().is_none());
        assert_eq!(source.outstanding.count(), 0);
    }
}
