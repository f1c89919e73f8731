//! The message format, and redelivery.

use std::collections::HashSet;
use std::time::{Duration, Instant, SystemTime};

use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use lapin::BasicProperties;
use lapin::options::BasicPublishOptions;
use lapin::types::{AMQPValue, FieldTable};
use unanimo_broker_suite::support::{message, receive};
use unanimo_messages::{Message, Publisher as _, Subscriber as _};
use unanimo_messages_rabbitmq::{RabbitMqPublisher, RabbitMqSubscriber};

use crate::server::{Admin, SERVER, options, publisher, subscriber};

#[tokio::test]
async fn a_message_is_stored_with_the_headers_of_the_binding() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("headers", &[]).await;
    let sent = Message {
        trace_parent: Some("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01".to_owned()),
        transaction: Some("bank/7".to_owned()),
        key: "Ä 42".to_owned(),
        kind: "Counted".to_owned(),
        content_type: Some("text/plain".to_owned()),
        headers: [
            ("ce-region", "north"),
            ("tracestate", "a=1"),
            ("x-request-id", "7"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into(),
        time: SystemTime::UNIX_EPOCH + Duration::from_millis(1_700_000_000_123),
        ..message("headers", "", 1)
    };
    let mut options = options(&server);
    options.confirm_timeout = Duration::MAX;
    let publisher = RabbitMqPublisher::new(options).unwrap();
    publisher.publish(&sent).await.unwrap();
    let properties = admin.take("headers").await.unwrap().properties;
    assert_eq!(properties.message_id().as_ref().unwrap().as_str(), sent.id);
    assert_eq!(*properties.delivery_mode(), Some(2), "persistent");
    assert_eq!(properties.content_type().as_ref().unwrap().as_str(), "text/plain");
    assert_eq!(*properties.timestamp(), Some(1_700_000_000));
    let headers = properties.headers().as_ref().unwrap().inner();
    for (name, value) in [
        ("cloudEvents:specversion", "1.0"),
        ("cloudEvents:type", "Counted"),
        ("cloudEvents:region", "north"),
        ("cloudEvents:time", "2023-11-14T22:13:20.123Z"),
        ("unanimo-transaction", "bank/7"),
    ] {
        assert_eq!(headers[name], AMQPValue::LongString(value.into()), "{name}");
    }
}

#[tokio::test]
async fn jms_headers_are_read_and_equal_unreadable_messages_get_distinct_ids() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("others", &[]).await;
    let send = async |headers: &[(&str, AMQPValue)], payload: &[u8]| {
        let mut table = FieldTable::default();
        for (name, value) in headers {
            table.insert((*name).into(), value.clone());
        }
        let properties = BasicProperties::default().with_headers(table);
        let options = BasicPublishOptions::default();
        let sent = admin
            .0
            .basic_publish("".into(), "others".into(), options, payload, properties);
        sent.await.unwrap();
    };
    let text = |text: &str| AMQPValue::LongString(text.into());
    send(
        &[
            ("cloudEvents_id", text("7")),
            ("cloudEvents_source", text("/shop")),
            ("cloudEvents_type", text("Placed")),
            ("cloudEvents_time", AMQPValue::Timestamp(1_700_000_000)),
        ],
        b"{}",
    )
    .await;
    for _ in ["one", "another"] {
        send(&[], b"plain").await;
    }

    let mut subscriber = subscriber(&server, "others");
    let delivery = receive(&mut subscriber).await;
    let read = delivery.message.unwrap();
    assert_eq!((&*read.id, &*read.source, &*read.kind), ("7", "/shop", "Placed"));
    assert_eq!(read.time, message("", "", 0).time);
    subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
    let mut ids = HashSet::new();
    for _ in ["one", "another"] {
        let delivery = receive(&mut subscriber).await;
        let unreadable = delivery.message.unwrap_err();
        assert!(unreadable.reason.contains("no id"), "{unreadable}");
        assert!(ids.insert(unreadable.id), "each message has its own id");
    }
}

#[tokio::test]
async fn unreadable_messages_with_one_id_are_distinguished_by_payload() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("namesakes", &[]).await;
    let mut subscriber = subscriber(&server, "namesakes");
    let mut ids = Vec::new();
    for payload in [b"one", b"two", b"one"] {
        let properties = BasicProperties::default().with_message_id("1".into());
        let properties = properties.with_content_type("application/cloudevents+json".into());
        let options = BasicPublishOptions::default();
        let sent = admin
            .0
            .basic_publish("".into(), "namesakes".into(), options, payload, properties);
        sent.await.unwrap();
        let delivery = receive(&mut subscriber).await;
        ids.push(delivery.message.unwrap_err().id);
        subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
    }
    assert_ne!(ids[0], ids[1]);
    assert_eq!(ids[0], ids[2], "a duplicate keeps its id");
}

#[tokio::test]
async fn only_unacknowledged_messages_of_the_prefetch_are_redelivered() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("again", &[]).await;
    let publisher = publisher(&server);
    for number in 0..5 {
        publisher.publish(&message("again", "a", number)).await.unwrap();
    }
    let mut options = options(&server);
    options.prefetch = 3;
    let subscribe = || RabbitMqSubscriber::new(options.clone(), "again").unwrap();
    let mut first = subscribe();
    let mut receipts = Vec::new();
    for _ in 0..3 {
        receipts.push(receive(&mut first).await.receipt);
    }
    // The other messages stay in the queue.
    assert_eq!(
        admin.take_all("again").await,
        ["again-a-3", "again-a-4"],
        "prefetched no more than three"
    );
    first.acknowledge(vec![receipts.remove(1)]).await.unwrap();
    drop(first);
    let mut second = subscribe();
    for expected in ["again-a-0", "again-a-2"] {
        let delivery = receive(&mut second).await;
        assert_eq!(delivery.message.unwrap().id, expected);
        second.acknowledge(vec![delivery.receipt]).await.unwrap();
    }
}

#[tokio::test]
async fn a_prefetch_of_zero_counts_as_one() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("zero", &[]).await;
    let publisher = publisher(&server);
    for number in 0..3 {
        publisher.publish(&message("zero", "a", number)).await.unwrap();
    }
    let mut options = options(&server);
    options.prefetch = 0;
    let mut subscriber = RabbitMqSubscriber::new(options, "zero").unwrap();
    receive(&mut subscriber).await;
    assert_eq!(admin.take_all("zero").await, ["zero-a-1", "zero-a-2"]);
}

#[tokio::test]
async fn hundreds_of_publishes_are_in_flight() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("many", &[]).await;
    let publisher = publisher(&server);
    let count: u32 = if cfg!(debug_assertions) { 2_000 } else { 60_000 };
    let started = Instant::now();
    stream::iter(0..count as usize)
        .map(async |number| publisher.publish(&message("many", "a", number)).await)
        .buffer_unordered(256)
        .try_collect::<()>()
        .await
        .unwrap();
    let rate = f64::from(count) / started.elapsed().as_secs_f64();
    println!("{rate:.0} confirmed messages a second with 256 in flight");
    let purged = admin.0.queue_purge("many".into(), Default::default()).await;
    assert_eq!(purged.unwrap(), count);
}

#[tokio::test]
async fn a_subscriber_connects_although_its_calls_are_cancelled() {
    let server = SERVER.read().await;
    Admin::connect(&server).await.declare("cancelled", &[]).await;
    let sent = message("cancelled", "", 1);
    publisher(&server).publish(&sent).await.unwrap();
    let mut subscriber = subscriber(&server, "cancelled");
    let deadline = Instant::now() + Duration::from_secs(60);
    let delivery = loop {
        if let Some(Ok(delivery)) = subscriber.receive().now_or_never() {
            break delivery;
        }
        assert!(Instant::now() < deadline, "the subscriber has not connected");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    assert_eq!(delivery.message.unwrap().id, sent.id);
}

#[tokio::test]
async fn plain_messages_and_typed_headers_are_read() {
    let server = SERVER.read().await;
    let admin = Admin::connect(&server).await;
    admin.declare("modes", &[]).await;
    let mut subscriber = subscriber(&server, "modes");
    let mut pass = async |properties: BasicProperties, payload: &[u8]| {
        let options = BasicPublishOptions::default();
        let sent = admin
            .0
            .basic_publish("".into(), "modes".into(), options, payload, properties);
        sent.await.unwrap();
        receive(&mut subscriber).await.message
    };
    let plain = BasicProperties::default().with_message_id("8".into());
    let read = pass(plain.with_content_type("text/plain".into()), b"plain")
        .await
        .unwrap();
    assert_eq!((&*read.id, &*read.source), ("8", "modes"));
    assert_eq!(read.content_type.as_deref(), Some("text/plain"));

    for (subject, key) in [
        (AMQPValue::LongInt(42), Some("42")),
        (AMQPValue::LongLongInt(42), Some("42")),
        (AMQPValue::ByteArray(vec![0xff_u8, 0].into()), Some("/wA=")),
        (AMQPValue::FieldTable(FieldTable::default()), None),
    ] {
        let mut headers = FieldTable::default();
        for name in ["cloudEvents:id", "cloudEvents:source", "cloudEvents:type"] {
            headers.insert(name.into(), AMQPValue::LongString("9".into()));
        }
        headers.insert("cloudEvents:subject".into(), subject);
        headers.insert("x-delivery-count".into(), AMQPValue::LongInt(1));
        match pass(BasicProperties::default().with_headers(headers), b"").await {
            Ok(read) => assert_eq!((Some(&*read.key), read.headers.len()), (key, 0)),
            Err(error) => assert!(
                key.is_none() && error.reason.contains("cloudEvents:subject"),
                "{error}"
            ),
        }
    }
}
