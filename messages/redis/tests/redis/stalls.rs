//! The server is unresponsive for longer than the connection timeout.

use std::cell::Cell;

use unanimo_broker_suite::guarantees::unacknowledged_messages_are_redelivered_before_later_ones;
use unanimo_harness::{RedisServer, fresh_folder};
use unanimo_messages::{Delivery, SubscribeError, Subscriber};
use unanimo_messages_redis::{RedisPublisher, RedisReceipt, RedisSubscriber};

use crate::server::{redelivering, run};

struct StallingSubscriber {
    subscriber: RedisSubscriber,
    /// The server to pause before the first acknowledgement.
    url: Option<String>,
}

impl Subscriber for StallingSubscriber {
    type Receipt = RedisReceipt;

    async fn receive(&mut self) -> Result<Delivery<RedisReceipt>, SubscribeError> {
        self.subscriber.receive().await
    }

    async fn acknowledge(&mut self, receipts: Vec<RedisReceipt>) -> Result<(), SubscribeError> {
        if let Some(url) = self.url.take() {
            run(&url, "CLIENT PAUSE 10000").await.unwrap();
        }
        self.subscriber.acknowledge(receipts).await
    }
}

/// Hands a subscription from process 0 to process 1, and stalls the first acknowledgement of one of them.
async fn hand_over(stalled: u32) {
    let server = RedisServer::start(&fresh_folder(), &[]).unwrap();
    let (topic, options, process) = ("stalled", redelivering(&server.url()), Cell::new(0));
    let publisher = RedisPublisher::new(options.clone());
    let subscribe = || StallingSubscriber {
        subscriber: RedisSubscriber::new(options.clone(), topic, "billing"),
        url: (process.replace(1) == stalled).then(|| server.url()),
    };
    unacknowledged_messages_are_redelivered_before_later_ones(topic, &publisher, subscribe).await;
}

#[tokio::test]
async fn a_stall_before_a_handover_keeps_the_order() {
    hand_over(0).await;
}

#[tokio::test]
async fn a_stall_after_a_handover_keeps_the_order() {
    hand_over(1).await;
}
