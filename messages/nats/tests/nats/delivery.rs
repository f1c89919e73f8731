//! Deliveries: content, redelivery and order.

use std::time::Duration;

use async_nats::HeaderMap;
use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::stream::Config;
use tokio::time::sleep;
use unanimo_broker_suite::outcomes::{assert_failure, publish, subscription_refusal};
use unanimo_broker_suite::support::{TIMEOUT, message, receive};
use unanimo_broker_suite::{guarantees, standby};
use unanimo_harness::{NatsServer, fresh_folder, wait_until};
use unanimo_messages::{Message, Subscriber as _};
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::server::{SERVER, connect, create_stream, options, receive_after_failures, redelivering};

#[tokio::test]
async fn a_message_is_stored_once_with_the_headers_of_the_binding() {
    let (topic, options) = ("whole", options(&SERVER.url()));
    let mut stream = create_stream(&SERVER.url(), topic, Config::default()).await;
    let sent = Message {
        content_type: Some("text/plain; charset=utf-8".to_owned()),
        ..guarantees::whole_message(topic)
    };
    let publisher = NatsPublisher::new(options);
    publish(&publisher, &sent).await;
    // A duplicate is confirmed, but stored once.
    publish(&publisher, &sent).await;
    assert_eq!(stream.info().await.unwrap().state.messages, 1);

    let stored = stream.get_raw_message(1).await.unwrap().headers;
    for (name, value) in [
        ("Nats-Msg-Id", "shop%20whole-Zo%C3%AB's%20order,%20100%25-1"),
        ("content-type", "text/plain; charset=utf-8"),
        ("ce-specversion", "1.0"),
        ("ce-type", "OrderPlaced"),
        ("ce-subject", "Zo%C3%AB's%20order,%20100%25"),
        ("ce-time", "2023-11-14T22:13:20Z"),
        ("unanimo-transaction", "0190-transaction"),
    ] {
        assert_eq!(stored.get(name).unwrap().as_str(), value, "{name}");
    }
}

#[tokio::test]
async fn one_process_reads_at_a_time() {
    let (topic, options) = ("alone", redelivering(&SERVER.url()));
    create_stream(&SERVER.url(), topic, Config::default()).await;
    let publisher = NatsPublisher::new(options.clone());
    let subscribe = || NatsSubscriber::new(options.clone(), topic, "billing");
    standby::one_process_reads_at_a_time(topic, &publisher, subscribe, 0).await;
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

#[tokio::test]
async fn a_server_that_limits_pull_requests_delivers_everything() {
    let limited = [(
        "jetstream",
        "{ store_dir: data, limits: { max_request_batch: 3 } }",
    )];
    let server = NatsServer::start(&fresh_folder(), &limited).unwrap();
    let url = server.url();
    create_stream(&url, "orders", Config::default()).await;
    let publisher = NatsPublisher::new(options(&url));
    for n in 0..20 {
        publish(&publisher, &message("orders", "a", n)).await;
    }
    guarantees::settle_in_order(
        0..20,
        &mut NatsSubscriber::new(options(&url), "orders", "billing"),
    )
    .await;
}

#[tokio::test]
async fn topics_of_one_stream_share_a_name() {
    let url = SERVER.url();
    let mut jetstream = async_nats::jetstream::new(connect(&url).await);
    jetstream.set_timeout(TIMEOUT);
    let config = Config {
        name: "regions".to_owned(),
        subjects: vec!["regions.*".to_owned()],
        ..Config::default()
    };
    let stream = jetstream.create_stream(config).await.unwrap();
    let existing = pull::Config {
        durable_name: Some("billing".to_owned()),
        filter_subject: "regions.eu".to_owned(),
        max_waiting: 1,
        ..pull::Config::default()
    };
    stream.create_consumer(existing).await.unwrap();
    let publisher = NatsPublisher::new(options(&url));
    let mut without_start = options(&url);
    without_start.start = None;
    let consumers = [
        ("regions.eu", "billing"),
        ("regions.us", "billing~regions~us"),
        ("regions.jp", "billing~regions~jp"),
    ];
    for (topic, name) in consumers {
        let mut subscriber = NatsSubscriber::new(without_start.clone(), topic, "billing");
        wait_until("the consumer", async || stream.consumer_info(name).await.is_ok()).await;
        let sent = message(topic, "a", 1);
        publish(&publisher, &sent).await;
        assert_eq!(receive(&mut subscriber).await.message.unwrap(), sent);
    }
    assert_eq!(stream.get_info().await.unwrap().state.consumer_count, 3);
    let late = NatsSubscriber::new(without_start, "regions.us", "audit");
    assert_failure(subscription_refusal(late).await, (true, "Set the option `start`"));
}

#[tokio::test]
async fn a_plain_message_has_its_deduplication_id() {
    let (url, topic) = (SERVER.url(), "conventions");
    create_stream(&url, topic, Config::default()).await;
    let mut subscriber = NatsSubscriber::new(options(&url), topic, "billing");
    let (client, mut headers) = (connect(&url).await, HeaderMap::new());
    headers.insert("Nats-Msg-Id", "8");
    client
        .publish_with_headers(topic, headers, "2".into())
        .await
        .unwrap();
    let read = receive(&mut subscriber).await.message.unwrap();
    assert_eq!(
        (&*read.id, &*read.source, &*read.payload),
        ("8", topic, &b"2"[..])
    );
    assert!(read.headers.is_empty(), "{:?}", read.headers);
}

/// Together the messages exceed what the server lets wait for a connection.
#[tokio::test]
async fn a_backlog_of_large_messages_does_not_break_the_connection() {
    let limits = [("max_pending", "24MB"), ("write_deadline", "60s")];
    let server = NatsServer::start(&fresh_folder(), &limits).unwrap();
    let (topic, options) = ("large", options(&server.url()));
    create_stream(&server.url(), topic, Config::default()).await;
    let publisher = NatsPublisher::new(options.clone());
    let size = 1_000_000;
    for number in 0..100 {
        let large = Message {
            id: number.to_string(),
            payload: vec![b'x'; size].into(),
            ..guarantees::whole_message(topic)
        };
        publish(&publisher, &large).await;
    }

    let mut subscriber = NatsSubscriber::new(options, topic, "billing");
    for number in 0..100 {
        let delivery = receive_after_failures(&mut subscriber).await;
        let message = delivery.message.unwrap();
        assert_eq!((message.id, message.payload.len()), (number.to_string(), size));
        subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
        let log = std::fs::read_to_string(server.log()).unwrap();
        assert!(!log.contains("MaxPending"), "{log}");
    }
}
