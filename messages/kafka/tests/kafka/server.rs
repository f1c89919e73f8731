//! One broker for most tests, with a topic for each test.

use std::sync::LazyLock;
use std::time::Duration;

use rdkafka::admin::{AdminOptions, AlterConfig, ResourceSpecifier};
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::{Offset, TopicPartitionList};
use tokio::time::{Instant, sleep, timeout};
use unanimo_broker_suite::outcomes::publish;
use unanimo_broker_suite::support::{TIMEOUT, message};
use unanimo_harness::{KafkaBroker, KafkaListener, fresh_folder, wait_until};
use unanimo_messages::{Message, Publisher as _, SubscribeError, Subscriber as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber, Start};

use crate::admin::{self, admin, config};

/// Settings with which a group forms, and a killed broker returns, sooner than by default.
pub(crate) const QUICK: [(&str, &str); 5] = [
    ("group.initial.rebalance.delay.ms", "0"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("broker.heartbeat.interval.ms", "500"),
    ("broker.session.timeout.ms", "3000"),
];

/// The broker of most tests. It ends with this process. Its listener without a login may do everything, and a
/// user everything to which no ACL applies.
pub(crate) static SERVER: LazyLock<KafkaBroker> = LazyLock::new(|| {
    let mut server = KafkaBroker::create(&fresh_folder(), &QUICK).unwrap();
    server.set(&[
        // This broker is never killed, and a stall must not fence it.
        ("broker.session.timeout.ms", "600000"),
        ("log.cleaner.backoff.ms", "200"),
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("allow.everyone.if.no.acl.found", "true"),
        ("super.users", "User:ANONYMOUS"),
        ("ssl.client.auth", "required"),
        // Clients log in again on their open connections.
        (
            "listener.name.sasl_plaintext.oauthbearer.connections.max.reauth.ms",
            "60000",
        ),
    ]);
    for listener in [
        KafkaListener::SaslPlaintext,
        KafkaListener::Ssl,
        KafkaListener::SaslSsl,
    ] {
        server.add_listener(listener).unwrap();
    }
    server.restart().unwrap();
    server
});

pub(crate) fn options_at(address: &str) -> KafkaOptions {
    let mut options = KafkaOptions::new(address);
    // A stall must not end a membership.
    options.redeliver_after = Duration::from_secs(30);
    options.start = Some(Start::First);
    options
}

pub(crate) fn options() -> KafkaOptions {
    options_at(&SERVER.address())
}

pub(crate) fn publisher() -> KafkaPublisher {
    KafkaPublisher::new(options())
}

/// Subscribes in a consumer group with the topic's name.
pub(crate) fn subscribe(options: KafkaOptions, topic: &str) -> KafkaSubscriber {
    KafkaSubscriber::new(options, topic, topic)
}

pub(crate) async fn create_topic(name: &str, partitions: i32) {
    admin::create_topic(&SERVER.address(), name, partitions, 1, &[]).await;
}

/// Creates a topic with one partition, and publishes this number of messages of one key.
pub(crate) async fn create_filled_topic(name: &str, messages: usize) {
    create_topic(name, 1).await;
    let publisher = publisher();
    for n in 0..messages {
        publish(&publisher, &message(name, "a", n)).await;
    }
}

/// Replaces the settings of a topic.
pub(crate) async fn set_topic(address: &str, topic: &str, settings: &[(&str, &str)]) {
    let altered = AlterConfig {
        specifier: ResourceSpecifier::Topic(topic),
        entries: settings.iter().copied().collect(),
    };
    let done = admin(address)
        .alter_configs([&altered], &AdminOptions::new())
        .await;
    done.unwrap().remove(0).unwrap();
}

/// Removes the records before this offset from the first partition, as its retention does.
pub(crate) async fn delete_records(topic: &str, before: i64) {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(topic, 0, Offset::Offset(before))
        .unwrap();
    let done = admin(&SERVER.address())
        .delete_records(&list, &AdminOptions::new())
        .await;
    done.unwrap().elements()[0].error().unwrap();
}

/// A producer without the adapter.
pub(crate) fn producer(settings: &[(&str, &str)]) -> FutureProducer {
    let mut config = config(&SERVER.address());
    for (name, value) in settings {
        config.set(*name, *value);
    }
    config.set("enable.idempotence", "true").create().unwrap()
}

/// Stores a record, and returns its offset.
pub(crate) async fn send(
    producer: &FutureProducer,
    topic: &str,
    key: &[u8],
    headers: &[(&str, &[u8])],
    body: &str,
) -> i64 {
    let headers = headers.iter().fold(OwnedHeaders::new(), |all, &(key, value)| {
        all.insert(Header {
            key,
            value: Some(value),
        })
    });
    let record = FutureRecord::to(topic).key(key).payload(body).headers(headers);
    producer.send(record, TIMEOUT).await.unwrap().offset
}

/// Stores a CloudEvent with this number.
pub(crate) async fn send_event(producer: &FutureProducer, topic: &str, key: &[u8], n: usize) -> i64 {
    let n = n.to_string();
    let headers: [(&str, &[u8]); 4] = [
        ("ce_id", n.as_bytes()),
        ("ce_source", b"/erp"),
        ("ce_type", b"Paid"),
        ("ce_subject", b"other"),
    ];
    send(producer, topic, key, &headers, &n).await
}

/// Waits until the group of [`subscribe`] has this offset for the first partition.
pub(crate) async fn until_committed_at(address: &str, topic: &str, offset: i64) {
    let consumer: BaseConsumer = config(address).set("group.id", topic).create().unwrap();
    wait_until("the committed offset", async || {
        let mut list = TopicPartitionList::new();
        list.add_partition(topic, 0);
        let committed = consumer.committed_offsets(list, Duration::from_secs(1));
        committed.is_ok_and(|list| list.elements()[0].offset() == Offset::Offset(offset))
    })
    .await;
}

pub(crate) async fn until_committed(topic: &str, offset: i64) {
    until_committed_at(&SERVER.address(), topic, offset).await;
}

/// Publishes until the error has this text, or until the broker confirms the message if there is no text.
/// Returns the error.
pub(crate) async fn until_outcome(
    publisher: &KafkaPublisher,
    message: &Message,
    text: Option<&str>,
) -> String {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let error = publisher
            .publish(message)
            .await
            .err()
            .map(|error| error.to_string());
        match (&error, text) {
            (None, None) => return String::new(),
            (Some(error), Some(text)) if error.contains(text) => return error.clone(),
            _ => assert!(Instant::now() < deadline, "expected {text:?}, found {error:?}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until the subscription stops for lost messages, and delivers none before. Returns the reason.
pub(crate) async fn until_stopped(subscriber: &mut KafkaSubscriber) -> String {
    let waiting = async {
        loop {
            match subscriber.receive().await.unwrap_err() {
                SubscribeError::Refused { reason } if reason.contains("are gone") => return reason,
                error => println!("{error}"),
            }
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap()
}

/// Runs the command of [`until_stopped`] with Kafka's own tool, which does nothing until the last member has
/// left the group.
pub(crate) async fn run_remedy(server: &KafkaBroker, reason: &str) {
    let prefix = format!(
        "run: kafka-consumer-groups.sh --bootstrap-server {} ",
        server.address()
    );
    let arguments: Vec<&str> = reason.split_once(&prefix).unwrap().1.split(' ').collect();
    let deadline = Instant::now() + 3 * TIMEOUT;
    loop {
        let output = server.run_tool(
            "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
            &arguments,
        );
        if output
            .as_ref()
            .is_ok_and(|output| output.contains("NEW-OFFSET") && !output.contains("Error"))
        {
            return;
        }
        assert!(Instant::now() < deadline, "{output:?}");
        sleep(Duration::from_secs(1)).await;
    }
}

/// The number of the next message, after any errors.
pub(crate) async fn next_number(subscriber: &mut KafkaSubscriber) -> usize {
    let waiting = async {
        loop {
            match subscriber.receive().await {
                Ok(delivery) => return unanimo_broker_suite::support::number(&delivery),
                Err(error) => println!("{error}"),
            }
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap()
}
