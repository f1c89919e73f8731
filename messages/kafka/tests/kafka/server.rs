//! One broker for most tests, with a topic for each test.

use std::path::Path;
use std::sync::LazyLock;
use std::time::Duration;

use krafka::Kafka;
use krafka::admin::{CreateTopicsOptions, ListConsumerGroupOffsetsOptions, NewTopic, TopicPartition};
use local_processes::KafkaServer;
use tokio::time::{Instant, sleep};
use unanimo_messages_kafka::{KafkaOptions, KafkaSubscriber, Start};

use crate::network::KafkaProxy;
use crate::support::{TIMEOUT, fresh_folder};

/// The broker of most tests. It ends with this process.
pub(crate) static SERVER: LazyLock<KafkaServer> = LazyLock::new(|| {
    let programs = Path::new(env!("CARGO_TARGET_TMPDIR"));
    KafkaServer::start(&fresh_folder(), programs).unwrap()
});

/// A proxy in front of this broker, for one test.
pub(crate) async fn network() -> KafkaProxy {
    KafkaProxy::start(&SERVER, None).await
}

pub(crate) fn options(network: &KafkaProxy) -> KafkaOptions {
    let mut options = KafkaOptions::new(&network.address);
    // The minimum that brokers accept.
    options.redeliver_after = Duration::from_secs(6);
    options.start = Some(Start::First);
    options
}

/// Subscribes in a consumer group with the topic's name. The broker never expires members, so a test that reused a group would
/// wait for a dead one.
pub(crate) fn subscribe(options: KafkaOptions, topic: &str) -> KafkaSubscriber {
    KafkaSubscriber::new(options, topic, topic)
}

/// A client for the test itself.
pub(crate) async fn client() -> Kafka {
    Kafka::builder(SERVER.address()).connect().await.unwrap()
}

pub(crate) async fn create_topic(name: &str, partitions: i32) {
    let admin = client().await.admin();
    let topic = NewTopic::new(name, partitions, 1).unwrap();
    let created = admin.create_topics([topic], CreateTopicsOptions::default());
    created.await.unwrap().remove(name).unwrap().unwrap();
}

/// Waits until the group of [`subscribe`] has this offset for the first partition.
pub(crate) async fn until_committed(topic: &str, offset: i64) {
    let admin = client().await.admin();
    let partition = TopicPartition::new(topic, 0);
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let options = ListConsumerGroupOffsetsOptions::default().partitions(vec![partition.clone()]);
        let known = admin.list_consumer_group_offsets(topic, options).await.unwrap();
        let committed = known.get(&partition).unwrap().as_ref().unwrap().offset;
        if committed == Some(offset) {
            return;
        }
        assert!(Instant::now() < deadline, "{committed:?}");
        sleep(Duration::from_millis(20)).await;
    }
}
