//! Acknowledgement deadlines, as the server logs their changes.

use std::time::Duration;

use tokio::time::{advance, pause, resume, timeout};
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{TIMEOUT, message, receive};
use unanimo_harness::wait_until;
use unanimo_messages::Subscriber as _;
use unanimo_messages_pubsub::{PubSubOptions, PubSubSubscriber};

use crate::server::{SERVER, create, options, publisher, subscriber};

/// How often the deadlines of this subscription were set to so many seconds.
fn changes(subscription: &str, seconds: u32) -> usize {
    let log = std::fs::read_to_string(SERVER.log()).unwrap();
    log.matches(&format!("/{subscription} seconds={seconds}\n"))
        .count()
}

#[tokio::test]
async fn a_deadline_is_extended_for_longer_than_the_hour_of_googles_client() {
    create("slow").await;
    publish(&publisher(), &message("slow", "a", 0)).await;
    // A full subscriber receives no redelivery, whose extensions would count, too.
    let options = PubSubOptions {
        prefetch: 1,
        redeliver_after: Duration::from_secs(11),
        ..options()
    };
    let mut subscriber = PubSubSubscriber::new(options, "slow", "slow");
    let _delivery = receive(&mut subscriber).await;
    wait_until("an extension of the deadline", async || changes("slow", 11) > 0).await;

    pause();
    advance(Duration::from_secs(61 * 60)).await;
    resume();
    // One earlier request may still be on its way.
    let before = changes("slow", 11);
    wait_until("further extensions", async || changes("slow", 11) > before + 1).await;
}

#[tokio::test]
async fn closing_returns_the_messages_to_the_broker() {
    create("closed").await;
    publish(&publisher(), &message("closed", "a", 0)).await;
    let mut subscriber = subscriber("closed");
    drop(receive(&mut subscriber).await);
    timeout(TIMEOUT, subscriber.close()).await.unwrap();
    assert!(changes("closed", 0) > 0);
}
