//! Relays and consumers on a logical copy of a database.

use std::future::pending;

use tokio::task::block_in_place;
use unanimo_harness::{Log, PostgresServer};
use unanimo_messages::{
    BoxError, Consumer, Database as _, Delivery, Inbox, Message, Outbox, PostgresConnector, SubscribeError,
    Subscriber, create_consumer_tables,
};
use unanimo_service_database::servers::folder;

use super::broker::RefusingBroker;
use super::support::TestOutbox;

struct IdleSubscriber;

impl Subscriber for IdleSubscriber {
    type Receipt = ();

    async fn receive(&mut self) -> Result<Delivery<()>, SubscribeError> {
        pending().await
    }

    async fn acknowledge(&mut self, _: Vec<()>) -> Result<(), SubscribeError> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscribed_copy_is_refused_and_then_gets_its_sequences() {
    Log::of_process();
    let start =
        |name| block_in_place(|| PostgresServer::start(&folder(name), &[("wal_level", "logical")])).unwrap();
    let servers = ["origin", "copy"].map(start);
    let origin = TestOutbox::in_schema("copied", servers[0].url("postgres")).await;
    let copy = TestOutbox::in_schema("copied", servers[1].url("postgres")).await;
    let database = PostgresConnector::new(&copy.url, None).await.unwrap();
    for database in [
        &PostgresConnector::new(&origin.url, None).await.unwrap(),
        &database,
    ] {
        create_consumer_tables(&mut database.connect().await.unwrap())
            .await
            .unwrap();
    }
    origin.commit("a1 a2 a3").await;
    let publish = "insert into unanimo_dead_letters (consumer, lane, mark, id, source, topic, message_key, kind, made_at, payload) \
                   values ('other', '', '', '', '', '', '', '', 0, ''); \
                   create publication everything for table unanimo_outbox, unanimo_dead_letters";
    origin.connect().await.run(publish).await;
    let (mut sql, url) = (copy.connect().await, servers[0].url("postgres"));
    sql.run(&format!(
        "create subscription everything connection '{url}' publication everything"
    ))
    .await;
    copy.wait_for(
        "select count(*) from pg_subscription_rel where srsubstate = 'r'",
        2,
    )
    .await;

    let broker = RefusingBroker::default();
    let _relay = copy.relay(&broker).await;
    let consumer = Consumer::new(Inbox::new("on-a-copy"), IdleSubscriber, database);
    let running = tokio::spawn(consumer.run(async |_: Message| Ok::<(), BoxError>(()), pending()));
    for refused in ["relay session failed", "on-a-copy"] {
        Log::of_process()
            .wait_for(&[refused, "a logical subscription still fills"])
            .await;
    }
    assert_eq!(broker.deliveries(), 0);

    sql.run("alter subscription everything disable").await;
    assert_eq!(broker.texts(3).await, ["a1", "a2", "a3"]);
    copy.wait_for(
        "select count(*) from unanimo_outbox_position_seq where last_value > 3",
        1,
    )
    .await;
    copy.wait_for(
        "select count(*) from unanimo_dead_letters_number_seq where last_value > 1",
        1,
    )
    .await;
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_that_starts_before_the_relay_sends_behind_the_copied_messages() {
    let (world, broker) = (
        TestOutbox::postgres("sender_first").await,
        RefusingBroker::default(),
    );
    let mut sql = world.connect().await;
    sql.run("select setval('unanimo_outbox_position_seq', 500)").await;
    world.commit("a1 a2").await;
    sql.run("alter sequence unanimo_outbox_position_seq restart")
        .await;

    let database = PostgresConnector::new(&world.url, None).await.unwrap();
    Outbox::create_tables(&mut database.connect().await.unwrap())
        .await
        .unwrap();
    world.commit("a3").await;
    let _relay = world.relay(&broker).await;
    assert_eq!(broker.texts(3).await, ["a1", "a2", "a3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_waits_for_the_end_of_a_restore() {
    Log::of_process();
    let (world, broker) = (
        TestOutbox::postgres("half_restored").await,
        RefusingBroker::default(),
    );
    let mut sql = world.connect().await;
    sql.run("alter table unanimo_outbox drop constraint unanimo_outbox_pkey")
        .await;
    world.commit("a1").await;
    let _relay = world.relay(&broker).await;
    Log::of_process()
        .wait_for(&["relay session failed", "let the restore finish"])
        .await;
    assert_eq!(broker.deliveries(), 0);
    sql.run("alter table unanimo_outbox add primary key (position)")
        .await;
    assert_eq!(broker.texts(1).await, ["a1"]);
}
