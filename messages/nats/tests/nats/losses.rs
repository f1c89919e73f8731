//! Streams that lose messages, and messages that were removed before they were read.

use std::time::Duration;

use async_nats::ConnectOptions;
use async_nats::jetstream::consumer::{Config as ConsumerConfig, pull};
use async_nats::jetstream::stream::{Config, DiscardPolicy, RetentionPolicy, StorageType, Stream};
use tokio::time::timeout;
use unanimo_broker_suite::orders::Orders;
use unanimo_broker_suite::outcomes::{assert_failure, publish, refusal, subscription_refusal};
use unanimo_broker_suite::support::{TIMEOUT, message, next_delivery, number, receive};
use unanimo_harness::{NatsServer, fresh_folder, wait_until};
use unanimo_messages::Subscriber as _;
use unanimo_messages_nats::{NatsPublisher, NatsSubscriber};

use crate::server::{
    SERVER, connect, create_stream, create_stream_as, options, receive_after_failures, redelivering,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_with_its_defaults_is_killed_and_loses_nothing() {
    let mut server = NatsServer::start(&fresh_folder(), &[]).unwrap();
    let url = server.url();
    create_stream(&url, "orders", Config::default()).await;
    let orders = Orders::send("orders", NatsPublisher::new(options(&url))).await;
    orders.until_confirmed().await;
    server.restart().unwrap();
    orders
        .assert_billed_once(NatsSubscriber::new(options(&url), "orders", "billing"))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_wait_until_a_stream_in_memory_is_replaced() {
    let mut server = NatsServer::start(&fresh_folder(), &[]).unwrap();
    let (url, topic) = (server.url(), "volatile");
    create_stream(
        &url,
        topic,
        Config {
            storage: StorageType::Memory,
            ..Config::default()
        },
    )
    .await;
    let orders = Orders::send(topic, NatsPublisher::new(options(&url))).await;
    orders.assert_waiting(&[topic, "--storage file"]).await;
    server.restart().unwrap();
    create_stream(&url, topic, Config::default()).await;
    orders.until_confirmed().await;
    server.restart().unwrap();
    orders
        .assert_billed_once(NatsSubscriber::new(options(&url), topic, "billing"))
        .await;
}

#[tokio::test]
async fn limits_that_drop_the_oldest_messages_are_refused() {
    let url = SERVER.url();
    let publisher = NatsPublisher::new(options(&url));
    let mut jetstream = async_nats::jetstream::new(connect(&url).await);
    jetstream.set_timeout(TIMEOUT);
    let per_subject = Config {
        max_messages_per_subject: 10,
        discard: DiscardPolicy::New,
        ..Config::default()
    };
    for (topic, config, remedy) in [
        (
            "few",
            Config {
                max_messages: 10,
                ..Config::default()
            },
            "nats stream edit few --discard new",
        ),
        (
            "short",
            Config {
                max_bytes: 10_000,
                ..Config::default()
            },
            "nats stream edit short --discard new",
        ),
        ("per_subject", per_subject, "--discard-per-subject"),
    ] {
        let stream = create_stream(&url, topic, config).await;
        assert_failure(
            refusal(&publisher, &message(topic, "a", 1)).await,
            (false, remedy),
        );
        assert_eq!(stream.get_info().await.unwrap().state.messages, 0);
        let mut config = stream.cached_info().config.clone();
        config.discard = DiscardPolicy::New;
        config.discard_new_per_subject = config.max_messages_per_subject > 0;
        jetstream.update_stream(config).await.unwrap();
        publish(&publisher, &message(topic, "a", 1)).await;
    }
}

#[tokio::test]
async fn interest_retention_needs_a_consumer_of_the_topic() {
    let url = SERVER.url();
    let mut jetstream = async_nats::jetstream::new(connect(&url).await);
    jetstream.set_timeout(TIMEOUT);
    let config = Config {
        name: "interest".to_owned(),
        subjects: vec!["interest.>".to_owned()],
        retention: RetentionPolicy::Interest,
        ..Config::default()
    };
    let stream = jetstream.create_stream(config).await.unwrap();
    let other = pull::Config {
        durable_name: Some("other".to_owned()),
        filter_subject: "interest.other.*".to_owned(),
        ..pull::Config::default()
    };
    stream.create_consumer(other).await.unwrap();
    let (publisher, sent) = (
        NatsPublisher::new(options(&url)),
        message("interest.orders", "a", 1),
    );
    publish(&publisher, &message("interest.other.eu", "a", 1)).await;
    assert_failure(
        refusal(&publisher, &sent).await,
        (false, "Start the subscribers of interest.orders"),
    );
    let mut subscriber = NatsSubscriber::new(options(&url), &sent.topic, "billing");
    wait_until("the consumer", async || {
        stream.consumer_info("billing~interest~orders").await.is_ok()
    })
    .await;
    publish(&publisher, &sent).await;
    assert_eq!(number(&receive(&mut subscriber).await), 1);
}

#[tokio::test]
async fn hidden_settings_are_refused_with_the_permission() {
    let users = r#"{ users: [
        { user: admin, password: x },
        { user: shop, password: x, permissions: { publish: { deny: "$JS.API.STREAM.INFO.>" } } }
    ] }"#;
    let server = NatsServer::start(&fresh_folder(), &[("authorization", users)]).unwrap();
    let admin = ConnectOptions::with_user_and_password("admin".to_owned(), "x".to_owned());
    create_stream_as(admin, &server.url(), "orders", Config::default()).await;
    let publisher = NatsPublisher::new(options(&format!("nats://shop:x@{}", server.address())));
    assert_failure(
        refusal(&publisher, &message("orders", "a", 1)).await,
        (false, "$JS.API.STREAM.INFO.orders"),
    );
}

/// Does what the command in this error does.
async fn accept_loss(stream: &Stream, error: &str) {
    let command = format!(
        "nats consumer edit {} billing --description '",
        stream.cached_info().config.name
    );
    let description = error.split_once(&command).expect(error).1.trim_end_matches('\'');
    let config = ConsumerConfig {
        description: Some(description.to_owned()),
        ..stream.consumer_info("billing").await.unwrap().config
    };
    stream.create_consumer(config).await.unwrap();
}

#[tokio::test]
async fn expired_messages_stop_the_subscriber_until_the_command() {
    let (url, topic) = (SERVER.url(), "expiring");
    let stream = create_stream(
        &url,
        topic,
        Config {
            max_age: Duration::from_secs(1),
            ..Config::default()
        },
    )
    .await;
    let subscribe = || NatsSubscriber::new(options(&url), topic, "billing");
    let has_requests = async |count| {
        stream
            .consumer_info("billing")
            .await
            .is_ok_and(|info| info.num_waiting == count)
    };
    let first = subscribe();
    wait_until("a pull request", async || has_requests(1).await).await;
    drop(first);
    wait_until("the end of the pull request", async || has_requests(0).await).await;
    let publisher = NatsPublisher::new(options(&url));
    for n in 0..3 {
        publish(&publisher, &message(topic, "a", n)).await;
    }
    wait_until("an empty stream", async || {
        stream.get_info().await.unwrap().state.messages == 0
    })
    .await;
    let mut jetstream = async_nats::jetstream::new(connect(&url).await);
    jetstream.set_timeout(TIMEOUT);
    let config = Config {
        max_age: Duration::ZERO,
        ..stream.cached_info().config.clone()
    };
    jetstream.update_stream(config).await.unwrap();
    publish(&publisher, &message(topic, "a", 3)).await;

    assert_failure(
        subscription_refusal(subscribe()).await,
        (true, "are gone (from sequence 1 "),
    );
    let mut subscriber = subscribe();
    let error = next_delivery(&mut subscriber).await.unwrap_err();
    accept_loss(&stream, &error.to_string()).await;
    assert_eq!(number(&receive_after_failures(&mut subscriber).await), 3);
}

#[tokio::test]
async fn messages_removed_ahead_of_a_running_subscriber_stop_it_and_its_successor() {
    // The gap shows only to the lease that receives the delivery after it, and a stall of the machine ends a
    // lease.
    for topic in ["overtaken", "overtaken_again", "overtaken_at_last"] {
        if stops_at_gap(topic).await {
            return;
        }
    }
    panic!("no subscriber has stopped at the removed messages");
}

/// False if the running subscriber does not report the gap.
async fn stops_at_gap(topic: &str) -> bool {
    const GONE: &str = "are gone (from sequence 2 ";
    let url = SERVER.url();
    let stream = create_stream(&url, topic, Config::default()).await;
    let publisher = NatsPublisher::new(options(&url));
    for n in 0..4 {
        publish(&publisher, &message(topic, "a", n)).await;
    }
    let mut one_by_one = redelivering(&url);
    one_by_one.prefetch = 1;
    let subscribe = || NatsSubscriber::new(one_by_one.clone(), topic, "billing");
    let mut subscriber = subscribe();
    let first = receive(&mut subscriber).await;
    // The first message goes last, because its removal makes room for the next delivery.
    for sequence in [3, 2, 1] {
        stream.delete_message(sequence).await.unwrap();
    }
    let _ = subscriber.acknowledge(vec![first.receipt]).await;
    let next = timeout(TIMEOUT, next_delivery(&mut subscriber)).await.unwrap();
    let Some(error) = next.err().filter(|error| error.to_string().contains(GONE)) else {
        return false;
    };
    drop(subscriber);
    assert_failure(subscription_refusal(subscribe()).await, (true, GONE));
    accept_loss(&stream, &error.to_string()).await;
    assert_eq!(number(&receive_after_failures(&mut subscribe()).await), 3);
    true
}

#[tokio::test]
async fn a_gap_stops_the_successor_of_a_process_that_died_with_the_next_message() {
    let (url, topic) = (SERVER.url(), "unnoticed");
    let stream = create_stream(&url, topic, Config::default()).await;
    let publisher = NatsPublisher::new(options(&url));
    for n in 0..4 {
        publish(&publisher, &message(topic, "a", n)).await;
    }
    let config = pull::Config {
        durable_name: Some("billing".to_owned()),
        max_waiting: 1,
        filter_subject: topic.to_owned(),
        ack_wait: Duration::from_secs(1),
        ..pull::Config::default()
    };
    let dying = stream.create_consumer(config).await.unwrap();
    let fetch = async || {
        let mut fetched = dying.fetch().max_messages(1).messages().await.unwrap();
        futures::StreamExt::next(&mut fetched).await.unwrap().unwrap()
    };
    fetch().await.double_ack().await.unwrap();
    for sequence in [3, 2, 1] {
        stream.delete_message(sequence).await.unwrap();
    }
    assert_eq!(fetch().await.info().unwrap().stream_sequence, 4);

    let subscribe = || NatsSubscriber::new(redelivering(&url), topic, "billing");
    let (is_final, stop) = subscription_refusal(subscribe()).await;
    assert!(is_final && stop.contains("are gone (from sequence 2 "), "{stop}");
    accept_loss(&stream, &stop).await;
    assert_eq!(number(&receive_after_failures(&mut subscribe()).await), 3);
}

#[tokio::test]
async fn a_consumer_that_the_server_may_forget_is_refused() {
    let url = SERVER.url();
    for (topic, inactive_threshold, memory_storage) in
        [("idle", TIMEOUT * 10, false), ("volatile", Duration::ZERO, true)]
    {
        let stream = create_stream(&url, topic, Config::default()).await;
        let config = pull::Config {
            durable_name: Some("billing".to_owned()),
            max_waiting: 1,
            filter_subject: topic.to_owned(),
            inactive_threshold,
            memory_storage,
            ..pull::Config::default()
        };
        stream.create_consumer(config).await.unwrap();
        let subscriber = NatsSubscriber::new(options(&url), topic, "billing");
        assert_failure(
            subscription_refusal(subscriber).await,
            (true, "no memory storage, no inactive threshold"),
        );
    }
}

#[tokio::test]
async fn the_removal_of_consumed_messages_stops_nothing() {
    let (url, topic) = (SERVER.url(), "consumed");
    let stream = create_stream(&url, topic, Config::default()).await;
    let publisher = NatsPublisher::new(options(&url));
    publish(&publisher, &message(topic, "a", 0)).await;
    // This message is gone before the subscription begins.
    stream.delete_message(1).await.unwrap();
    for n in 1..4 {
        publish(&publisher, &message(topic, "a", n)).await;
        let mut subscriber = NatsSubscriber::new(redelivering(&url), topic, "billing");
        unanimo_broker_suite::guarantees::settle_in_order(n..n + 1, &mut subscriber).await;
        stream.delete_message(n as u64 + 1).await.unwrap();
    }
}
