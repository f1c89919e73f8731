//! The metrics of a consumer.

use std::future::pending;

use unanimo_harness::{TestMetrics, once, wait_until};
use unanimo_messages::{
    BoxError, Connection as _, Consumer, ConsumerOptions, Database as _, Dialect, Inbox, Message,
};
use unanimo_service_database::world::{World, message};

use super::broker::Broker;
use super::consumers::quick;

// Runs on one thread, because the metrics recorder is thread-local.
#[tokio::test]
async fn metrics_count_messages_by_outcome() {
    let metrics = TestMetrics::start("unanimo_messages_");
    let name = |name: &str| format!("unanimo_consumer_{name}{{consumer=billing}}");
    let world = World::new(Dialect::Postgres, "metrics").await;
    let broker = Broker::default();
    let inbox = Inbox::new("billing");
    let (database, marks) = (world.database.clone(), inbox.clone());
    let handler = async move |message: Message| -> Result<(), BoxError> {
        let mut session = database.connect().await?;
        session.begin().await?;
        marks.once(&mut session, &message).await?;
        if message.id == "2" {
            return Err("there is no customer 2".into());
        }
        session.commit().await
    };
    let options = ConsumerOptions {
        attempts: 1,
        ..quick()
    };
    let consumer = Consumer::new(inbox, broker.subscribe(), world.database.clone()).options(options);
    let running = tokio::spawn(consumer.run(handler, pending()));

    let first = message(1, 1);
    broker.send([first.clone()]);
    wait_until("the first message", async || broker.len() == 0).await;
    assert_eq!(metrics.histograms()[&name("age_seconds")].len(), 1);

    broker.send([first, message(2, 2)]);
    wait_until("the others", async || broker.len() == 0).await;
    let expected = [
        "handled_total",
        "repeated_total",
        "failed_attempts_total",
        "set_aside_total",
    ]
    .map(name);
    assert_eq!(
        metrics.counter_deltas(),
        once(&expected.each_ref().map(String::as_str))
    );
    let blocked = name("blocked_keys");
    wait_until("the blocked key", async || {
        metrics.gauges().get(&blocked) == Some(&1.0)
    })
    .await;
    running.abort();
}

#[tokio::test]
async fn a_message_counts_as_stalled_while_its_database_fails() {
    let metrics = TestMetrics::start("unanimo_messages_");
    let world = World::new(Dialect::Postgres, "stalled").await;
    world
        .run("alter table unanimo_dead_letters add constraint broken check (false)")
        .await;
    let broker = Broker::default();
    broker.send([message(1, 1)]);
    let consumer =
        Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone()).options(quick());
    let handler = async |_: Message| -> Result<(), BoxError> { Err("there is no customer 1".into()) };
    let running = tokio::spawn(consumer.run(handler, pending()));

    // A snapshot resets the gauge, so it shows the change since the previous one.
    let change = || {
        metrics
            .gauges()
            .remove("unanimo_consumer_stalled_messages{consumer=billing}")
    };
    wait_until("the stall", async || change() == Some(1.0)).await;
    world
        .run("alter table unanimo_dead_letters drop constraint broken")
        .await;
    broker.until_empty().await;
    assert_eq!(change(), Some(-1.0));
    running.abort();
}
