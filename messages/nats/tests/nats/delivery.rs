//! Deliveries: content, redelivery and order.

use std::time::Duration;

use async_nats::jetstream::stream::Config;
use tokio::time::sleep;
use unanimo_messages::Subscriber as _;
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::guarantees;
use crate::outcomes::publish;
use crate::server::{SERVER, create_stream, options, redelivering};
use crate::support::{message, receive};

#[tokio::test]
async fn a_message_arrives_as_it_was_sent() {
    let (topic, options) = ("whole", options(&SERVER.url()));
    let mut stream = create_stream(&SERVER.url(), topic, Config::default()).await;
    let sent = guarantees::whole_message(topic);
    let publisher = NatsPublisher::new(options.clone());
    publish(&publisher, &sent).await;
    // A duplicate is confirmed, but stored once.
    publish(&publisher, &sent).await;
    assert_eq!(stream.info().await.unwrap().state.messages, 1);

    let stored = stream.get_raw_message(1).await.unwrap().headers;
    for (name, value) in [
        ("Nats-Msg-Id", "shop%20whole-Zo%C3%AB's%20order,%20100%25-1"),
        ("ce-specversion", "1.0"),
        ("ce-type", "OrderPlaced"),
        ("ce-subject", "Zo%C3%AB's%20order,%20100%25"),
        ("ce-time", "2023-11-14T22:13:20Z"),
        ("unanimo-transaction", "0190-transaction"),
    ] {
        assert_eq!(stored.get(name).unwrap().as_str(), value, "{name}");
    }

    let mut subscriber = NatsSubscriber::new(options, topic, "billing");
    guarantees::a_message_arrives_as_it_was_sent(&sent, &mut subscriber).await;
}

#[tokio::test]
async fn unacknowledged_messages_are_redelivered_before_later_ones() {
    let (topic, options) = ("again", redelivering(&SERVER.url()));
    create_stream(&SERVER.url(), topic, Config::default()).await;
    let publisher = NatsPublisher::new(options.clone());
    let subscribe = || NatsSubscriber::new(options.clone(), topic, "billing");
    guarantees::unacknowledged_messages_are_redelivered_before_later_ones(topic, &publisher, subscribe).await;
}

#[tokio::test]
async fn one_process_reads_at_a_time() {
    let (topic, options) = ("alone", redelivering(&SERVER.url()));
    create_stream(&SERVER.url(), topic, Config::default()).await;
    let publisher = NatsPublisher::new(options.clone());
    let subscribe = || NatsSubscriber::new(options.clone(), topic, "billing");
    guarantees::one_process_reads_at_a_time(topic, &publisher, subscribe, 0).await;
}

/// A stall of the machine may delay one extension past its deadline, but not all ten.
#[tokio::test]
async fn the_deadline_of_a_slow_handler_is_extended() {
    let (topic, options) = ("slow", redelivering(&SERVER.url()));
    let stream = create_stream(&SERVER.url(), topic, Config::default()).await;
    let publisher = NatsPublisher::new(options.clone());
    let mut subscriber = NatsSubscriber::new(options.clone(), topic, "billing");
    for n in 0..10 {
        publish(&publisher, &message(topic, "a", n)).await;
        let delivery = guarantees::receive_nth(n, &mut subscriber).await;
        sleep(options.redeliver_after * 2).await;
        let was_redelivered = stream.consumer_info("billing").await.unwrap().num_redelivered > 0;
        let acknowledged = subscriber.acknowledge(vec![delivery.receipt]).await;
        if acknowledged.is_ok() && !was_redelivered {
            return;
        }
    }
    panic!("each message was redelivered while it was handled, or could not be acknowledged");
}

#[tokio::test]
async fn a_dropped_receipt_causes_redelivery() {
    let (topic, options) = ("dropped", redelivering(&SERVER.url()));
    create_stream(&SERVER.url(), topic, Config::default()).await;
    let subscriber = NatsSubscriber::new(options.clone(), topic, "billing");
    let publisher = NatsPublisher::new(options);
    guarantees::a_dropped_receipt_causes_redelivery(topic, &publisher, subscriber).await;
}

#[tokio::test]
async fn extreme_options_are_clamped() {
    let (url, topic) = (SERVER.url(), "extremes");
    let stream = create_stream(&url, topic, Config::default()).await;
    publish(&NatsPublisher::new(options(&url)), &message(topic, "a", 0)).await;
    let (second, year) = (Duration::from_secs(1), Duration::from_secs(365 * 24 * 3600));
    let most = i64::try_from(tokio::sync::Semaphore::MAX_PERMITS).unwrap();
    for (name, given, expected) in [
        ("zero", (0, Duration::ZERO), (1, second)),
        ("unlimited", (usize::MAX, Duration::MAX), (most, year)),
    ] {
        let mut options = options(&url);
        (options.prefetch, options.redeliver_after) = given;
        receive(&mut NatsSubscriber::new(options, topic, name)).await;
        let config = stream.consumer_info(name).await.unwrap().config;
        assert_eq!((config.max_ack_pending, config.ack_wait), expected);
    }
}
