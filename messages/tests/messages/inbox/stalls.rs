//! The shared tests of all brokers tolerate a failed acknowledgement only after a stall.

use std::time::Duration;

use tokio::time::sleep;
use unanimo_broker_suite::{guarantees, standby};
use unanimo_messages::{Delivery, SubscribeError, Subscriber};

use super::broker::{Broker, Subscription};

/// Takes a second for each delivery, and fails the acknowledgement of the broker's second delivery.
struct SlowSubscriber {
    subscription: Subscription,
    /// How long the failing acknowledgement takes.
    stall: Duration,
}

impl Subscriber for SlowSubscriber {
    type Receipt = u64;

    async fn receive(&mut self) -> Result<Delivery<u64>, SubscribeError> {
        sleep(Duration::from_secs(1)).await;
        self.subscription.receive().await
    }

    async fn acknowledge(&mut self, receipts: Vec<u64>) -> Result<(), SubscribeError> {
        if receipts.contains(&2) {
            sleep(self.stall).await;
            let reason = "injected failure".to_owned();
            return Err(SubscribeError::Unavailable { reason });
        }
        self.subscription.acknowledge(receipts).await
    }
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "injected failure")]
async fn the_handover_test_does_not_take_a_slow_run_for_a_stall() {
    let broker = Broker::default();
    let subscribe = || SlowSubscriber {
        subscription: broker.subscribe(),
        stall: Duration::ZERO,
    };
    guarantees::unacknowledged_messages_are_redelivered_before_later_ones("orders", &broker, subscribe).await;
}

async fn run_standby_test(stall: Duration) {
    let broker = Broker::default();
    let subscribe = || SlowSubscriber {
        subscription: broker.subscribe(),
        stall,
    };
    standby::one_process_reads_at_a_time("orders", &broker, subscribe, 1).await;
    // Only a complete attempt acknowledges all messages but the standby's.
    assert_eq!(broker.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_standby_test_retries_after_a_stall() {
    run_standby_test(Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "injected failure")]
async fn the_standby_test_does_not_retry_without_a_stall() {
    run_standby_test(Duration::from_secs(3)).await;
}
