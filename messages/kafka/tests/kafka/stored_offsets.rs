//! Offsets in the service's database.

use std::fs;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use tokio::time::timeout;
use unanimo_broker_suite::support::{TIMEOUT, next_delivery, number, receive};
use unanimo_harness::{PostgresServer, fresh_folder};
use unanimo_messages::{
    Connection as _, Database as _, Delivery, Inbox, PostgresConnector, Subscriber as _,
    create_consumer_tables,
};
use unanimo_messages_kafka::{KafkaOptions, KafkaReceipt, KafkaSubscriber};

use crate::server::{
    SERVER, create_filled_topic, delete_records, next_number, options, until_committed, until_stopped,
};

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
}

impl Service {
    async fn new(name: &'static str) -> Self {
        create_filled_topic(name, 5).await;
        Self {
            name,
            database: create_schema(name).await,
            inbox: Inbox::new(name),
            options: options(),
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

    /// Handles all five messages, and restores a backup of the offsets that was taken after the first
    /// message.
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
    first.close().await;
    let mut second = service.subscribe("sought");
    let delivery = receive(&mut second).await;
    assert_eq!(number(&delivery), 2);
    until_committed("sought", 2).await;
    service.commit(&delivery).await;
    second.close().await;

    // The database has the offsets, so the group needs no `start` option even if Kafka has none, for example
    // after they expire.
    service.options.start = None;
    let mut third = service.subscribe("expired");
    assert_eq!(number(&receive(&mut third).await), 4);
}

#[tokio::test]
async fn a_partition_is_stored_under_the_id_of_its_topic() {
    let service = Service::new("named").await;
    next_number(&mut service.subscribe("named")).await;
    let metadata = fs::read_to_string(SERVER.folder().join("data/named-0/partition.metadata")).unwrap();
    let id = BASE64_URL_SAFE_NO_PAD
        .decode(metadata.split_once("topic_id: ").unwrap().1.trim())
        .unwrap();
    let sql = service.database.connect().await.unwrap();
    let stored = sql
        .query_one("select log from unanimo_inbox_offsets where log like '%/0'", &[])
        .await
        .unwrap();
    assert_eq!(stored.get::<_, String>(0), format!("named/{}/0", hex::encode(id)));
}

#[tokio::test]
async fn a_restored_database_gets_the_messages_since_its_backup() {
    let service = Service::new("restored").await;
    service.restore_backup().await;
    assert_eq!(number(&receive(&mut service.subscribe("restored")).await), 1);
}

#[tokio::test]
async fn messages_deleted_since_a_backup_stop_the_subscriber() {
    let service = Service::new("outdated").await;
    service.restore_backup().await;
    delete_records("outdated", 3).await;
    let reason = until_stopped(&mut service.subscribe("outdated")).await;
    assert!(reason.contains("offsets 1 to 2"), "{reason}");
    // The database keeps the subscription stopped when the group's offsets have expired.
    until_stopped(&mut service.subscribe("outdated-and-expired")).await;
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
