//! Offsets in the service's database.

use std::sync::LazyLock;

use krafka::admin::{DeleteRecordsOptions, TopicPartition};
use local_processes::PostgresServer;
use tokio::time::timeout;
use unanimo_messages::{
    Connection as _, Database as _, Delivery, Inbox, PostgresConnector, Subscriber as _,
    create_consumer_tables,
};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaReceipt, KafkaSubscriber};

use crate::log;
use crate::network::KafkaProxy;
use crate::outcomes::publish;
use crate::server::{client, create_topic, network, options, until_committed};
use crate::support::{TIMEOUT, fresh_folder, message, next_delivery, number, receive};

static POSTGRES: LazyLock<PostgresServer> =
    LazyLock::new(|| PostgresServer::start(&fresh_folder(), &[]).unwrap());

/// Creates a schema with a consumer's tables.
pub(crate) async fn create_schema(name: &str) -> PostgresConnector {
    let url = tokio::task::spawn_blocking(|| POSTGRES.url("postgres"))
        .await
        .unwrap();
    let url = format!("{url}?options=-csearch_path%3D{name}");
    let database = PostgresConnector::new(&url, None).await.unwrap();
    let mut sql = database.connect().await.unwrap();
    sql.batch_execute(&format!("create schema {name}")).await.unwrap();
    create_consumer_tables(&mut sql).await.unwrap();
    database
}

/// A service with its own schema, which consumes a topic with one partition and five messages.
struct Service {
    name: &'static str,
    database: PostgresConnector,
    inbox: Inbox,
    options: KafkaOptions,
    _network: KafkaProxy,
}

impl Service {
    async fn new(name: &'static str) -> Self {
        let network = network().await;
        create_topic(name, 1).await;
        let publisher = KafkaPublisher::new(options(&network));
        for n in 0..5 {
            publish(&publisher, &message(name, &n.to_string(), n)).await;
        }
        Self {
            name,
            database: create_schema(name).await,
            inbox: Inbox::new(name),
            options: options(&network),
            _network: network,
        }
    }

    fn subscribe(&self, group: &str) -> KafkaSubscriber {
        let offsets = self.inbox.offsets(self.database.clone());
        KafkaSubscriber::with_offsets(self.options.clone(), self.name, group, offsets)
    }

    async fn run(&self, statements: &str) {
        let sql = self.database.connect().await.unwrap();
        sql.batch_execute(statements).await.unwrap();
    }

    async fn commit(&self, delivery: &Delivery<KafkaReceipt>) {
        let mut sql = self.database.connect().await.unwrap();
        sql.begin().await.unwrap();
        let message = delivery.message.as_ref().unwrap();
        self.inbox.once(&mut sql, message).await.unwrap();
        sql.commit().await.unwrap();
    }

    /// Removes the first messages from the topic, as its retention does.
    async fn remove_messages(&self, count: i64) {
        let removed = [(TopicPartition::new(self.name, 0), count)];
        let admin = client().await.admin();
        let done = admin.delete_records(removed, DeleteRecordsOptions::default());
        assert!(done.await.unwrap().into_values().all(|done| done.is_ok()));
    }

    /// Handles all five messages, and restores a backup of the offsets that was taken after the first message.
    async fn restore_backup(&self) {
        let mut subscriber = self.subscribe(self.name);
        for n in 0..5 {
            let delivery = receive(&mut subscriber).await;
            self.commit(&delivery).await;
            if n == 0 {
                self.run("create table backup as table unanimo_inbox_offsets")
                    .await;
            }
            subscriber.acknowledge(vec![delivery.receipt]).await.unwrap();
        }
        until_committed(self.name, 5).await;
        // A dropped subscriber may still write its offset, which would undo the restore.
        subscriber.close().await;
        self.run("delete from unanimo_inbox_offsets; insert into unanimo_inbox_offsets table backup")
            .await;
    }
}

#[tokio::test]
async fn the_next_member_seeks_to_the_first_message_without_effects() {
    let mut service = Service::new("sought").await;
    let (mut first, mut deliveries) = (service.subscribe("sought"), Vec::new());
    for _ in 0..4 {
        deliveries.push(receive(&mut first).await);
    }
    for committed in [3, 0, 1] {
        service.commit(&deliveries[committed]).await;
    }
    // Nothing is acknowledged, so the group's offset stays 0.
    until_committed("sought", 0).await;
    drop(first);
    let mut second = service.subscribe("sought");
    let delivery = receive(&mut second).await;
    assert_eq!(number(&delivery), 2);
    until_committed("sought", 2).await;
    service.commit(&delivery).await;
    drop(second);

    // The database has the offsets, so the group needs no `start` option even if Kafka has none, for example after they expire.
    service.options.start = None;
    let mut third = service.subscribe("expired");
    assert_eq!(number(&receive(&mut third).await), 4);
}

#[tokio::test]
async fn a_loss_is_reported_before_the_first_offset_is_stored() {
    log::start();
    let service = Service::new("migrated").await;
    let subscriber = KafkaSubscriber::new(service.options.clone(), "migrated", "migrated");
    until_committed("migrated", 0).await;
    drop(subscriber);
    service.remove_messages(3).await;
    assert_eq!(number(&receive(&mut service.subscribe("migrated")).await), 3);
    assert_eq!(log::lines(&["messages lost", "migrated"]), 1);
}

#[tokio::test]
async fn a_restored_database_gets_the_messages_since_its_backup() {
    let service = Service::new("restored").await;
    service.restore_backup().await;
    assert_eq!(number(&receive(&mut service.subscribe("restored")).await), 1);
}

#[tokio::test]
async fn messages_deleted_since_a_backup_are_reported_as_lost() {
    log::start();
    let service = Service::new("outdated").await;
    service.restore_backup().await;
    service.remove_messages(3).await;
    assert_eq!(number(&receive(&mut service.subscribe("outdated")).await), 3);
    assert_eq!(log::lines(&["messages lost", "outdated"]), 1);
}

#[tokio::test]
async fn nothing_is_delivered_while_the_offsets_cannot_be_read() {
    let service = Service::new("unread").await;
    service
        .run("alter table unanimo_inbox_offsets rename to elsewhere")
        .await;
    let mut subscriber = service.subscribe("unread");
    let failure = timeout(TIMEOUT, subscriber.receive()).await.unwrap().unwrap_err();
    assert!(failure.to_string().contains("consumer_tables"), "{failure}");
    service
        .run("alter table elsewhere rename to unanimo_inbox_offsets")
        .await;
    // Skips the queued errors of retries.
    let first = async {
        loop {
            match next_delivery(&mut subscriber).await {
                Ok(delivery) => return number(&delivery),
                Err(error) => assert!(error.to_string().contains("consumer_tables"), "{error}"),
            }
        }
    };
    assert_eq!(timeout(TIMEOUT, first).await.unwrap(), 0);
}
