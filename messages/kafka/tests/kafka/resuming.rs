//! A member starts while a partition has no leader, or has an open transaction.

use std::time::Duration;

use krafka::producer::Record;
use krafka::testing::FakeBroker;
use tokio::time::{sleep, timeout};
use unanimo_messages::{Database as _, Inbox, Subscriber as _};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber, Start};

use crate::outcomes::publish;
use crate::stored_offsets::create_schema;
use crate::support::{TIMEOUT, message, number, receive};

/// A broker with the topic `orders`, whose group `billing` has the offset 0 in each partition.
async fn broker_with_group(partitions: i32) -> (FakeBroker, KafkaOptions) {
    let broker = FakeBroker::start().await.unwrap();
    broker.create_topic("orders", partitions);
    let mut options = KafkaOptions::new(broker.bootstrap_servers());
    options.start = Some(Start::First);
    let subscriber = KafkaSubscriber::new(options.clone(), "orders", "billing");
    wait_until(async || broker.committed_offset("billing", "orders", 0).is_some()).await;
    subscriber.close().await;
    (broker, options)
}

async fn wait_until(condition: impl AsyncFn() -> bool) {
    let waiting = async {
        while !condition().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap();
}

#[tokio::test]
async fn a_partition_without_a_leader_does_not_stop_the_others() {
    let (broker, options) = broker_with_group(2).await;
    receive_around_an_outage(&broker, options, Some("leaderless")).await;
}

#[tokio::test]
async fn a_new_partition_without_a_leader_does_not_stop_the_others() {
    for schema in [None, Some("new_leaderless")] {
        let (broker, options) = broker_with_group(2).await;
        broker.with_state(|cluster| {
            let offsets = &mut cluster.groups.get_mut("billing").unwrap().offsets;
            offsets.remove(&("orders".to_owned(), 1)).unwrap();
        });
        receive_around_an_outage(&broker, options, schema).await;
    }
}

/// Receives the messages of partition 0 while partition 1 has no leader, and then the rest. If `schema` is set, the subscriber stores its
/// offsets in that database schema.
async fn receive_around_an_outage(broker: &FakeBroker, options: KafkaOptions, schema: Option<&'static str>) {
    let publisher = KafkaPublisher::new(options.clone());
    for key in 0..8 {
        publish(&publisher, &message("orders", &key.to_string(), key)).await;
    }
    let [available, delayed] = [0, 1].map(|partition| broker.next_offset("orders", partition).unwrap());
    assert!(available > 0 && delayed > 0);
    broker.set_leader("orders", 1, -1);
    let mut subscriber = match schema {
        Some(schema) => {
            let offsets = Inbox::new("billing").offsets(create_schema(schema).await);
            KafkaSubscriber::with_offsets(options, "orders", "billing", offsets)
        }
        None => KafkaSubscriber::new(options, "orders", "billing"),
    };
    let mut deliveries = Vec::new();
    for _ in 0..available {
        deliveries.push(receive(&mut subscriber).await);
    }
    broker.set_leader("orders", 1, 0);
    for _ in 0..delayed {
        deliveries.push(receive(&mut subscriber).await);
    }
    let mut numbers: Vec<usize> = deliveries.iter().map(number).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(0..8));
}

#[tokio::test]
async fn an_offset_beyond_an_open_transaction_is_in_range() {
    let (broker, options) = broker_with_group(1).await;
    let publisher = KafkaPublisher::new(options.clone());
    publish(&publisher, &message("orders", "a", 0)).await;
    let client = broker.kafka().connect().await.unwrap();
    let producer = client.producer().build_transactional("slow").await.unwrap();
    producer.begin().unwrap();
    let open = producer.send(Record::new("orders", "open")).await.unwrap();
    assert_eq!(open.offset, 1);
    broker.with_state(|cluster| {
        let offsets = &mut cluster.groups.get_mut("billing").unwrap().offsets;
        offsets.get_mut(&("orders".to_owned(), 0)).unwrap().offset = 2;
    });

    let database = create_schema("unstable").await;
    let (sql, offsets) = (
        database.connect().await.unwrap(),
        Inbox::new("billing").offsets(database),
    );
    let mut subscriber = KafkaSubscriber::with_offsets(options, "orders", "billing", offsets);
    let stored = "select from unanimo_inbox_offsets limit 1";
    wait_until(async || sql.query_opt(stored, &[]).await.unwrap().is_some()).await;
    producer.commit().await.unwrap();
    publish(&publisher, &message("orders", "a", 1)).await;
    assert_eq!(number(&receive(&mut subscriber).await), 1);
}
