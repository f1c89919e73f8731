//! A database that goes back, after the consumer has acknowledged messages.

use std::future::pending;
use std::sync::Arc;

use tokio::task::{JoinHandle, block_in_place};
use unanimo_harness::{Log, PostgresServer, wait_until};
use unanimo_messages::saga::{Progress, Saga, Step};
use unanimo_messages::{
    BoxError, Connection as _, Consumer, Database as _, DeadLetters, Dialect, Inbox, Message,
    create_consumer_tables,
};
use unanimo_service_database::servers::folder;
use unanimo_service_database::session::{Service, Session};
use unanimo_service_database::world::{World, message, take_effect};

use super::broker::Broker;
use super::consumers::quick;
use super::crashing_database::CrashingSession;
use super::saga_states::send_message;
use super::sagas::{Checkout, Order, Shop};

const EFFECTS: &str = "select handled, disorder from effects";

fn start(name: &str, database: &Service, broker: &Broker) -> JoinHandle<()> {
    let handler = async |sql: &mut Session, message: Message| take_effect(sql, &message).await;
    let consumer = Consumer::new(Inbox::new(name), broker.subscribe(), database.clone()).options(quick());
    tokio::spawn(consumer.run_in_transaction(handler, pending()))
}

/// The consumer has lost the effects of the messages 1 to 20. It handles no later one, until an operator has
/// replayed them.
async fn check_stop_and_replay(name: &str, world: &World, broker: &Broker, running: JoinHandle<()>) {
    broker.send([message(21, 0)]);
    let reports = || Log::of_process().count(&[name, "messages wait", "has lost the effects"]);
    wait_until("the stop", async || reports() > 0 || broker.len() == 0).await;
    assert_eq!(world.integers(EFFECTS).await, [0, 0]);
    running.abort();
    running.await.unwrap_err();

    let before = reports();
    let restarted = start(name, &world.database, broker);
    wait_until("the stop after a restart", async || {
        reports() > before || broker.len() == 0
    })
    .await;
    assert_eq!(world.integers(EFFECTS).await, [0, 0]);
    restarted.abort();
    restarted.await.unwrap_err();

    let replay = Broker::default();
    replay.send((1..=21).map(|number| message(number, 0)));
    let running = start(name, &world.database, &replay);
    let letters = DeadLetters::new(world.database.clone());
    letters
        .discard(letters.list(0, 1).await.unwrap()[0].number)
        .await
        .unwrap();
    replay.until_empty().await;
    assert_eq!(world.integers(EFFECTS).await, [21, 0]);
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_stops_after_a_failover_that_has_lost_its_effects() {
    Log::of_process();
    let primary = block_in_place(|| PostgresServer::start(&folder("losing-primary"), &[])).unwrap();
    let old = World::at(primary.url("postgres"), Dialect::Postgres).await;
    create_consumer_tables(&mut old.connect().await).await.unwrap();
    old.run("create table effects as select 0::bigint message_key, 0::bigint as last, 0::bigint handled, 0::bigint disorder").await;
    let standby = block_in_place(|| primary.start_standby(&folder("lagging-standby"))).unwrap();
    let new = World::at(standby.url("postgres"), Dialect::Postgres).await;
    new.run("select pg_promote()").await;

    let hosts = format!("{},{}", primary.address(), standby.address());
    // After `connect_timeout` the second host is tried as well, and during a stall it could win against the
    // running primary.
    let both = Service::new(&format!(
        "postgres://postgres@{hosts}/postgres?connect_timeout=60"
    ))
    .await;
    let broker = Broker::default();
    let running = start("failed-over", &both, &broker);
    broker.send((1..=20).map(|number| message(number, 0)));
    broker.until_empty().await;
    assert_eq!(old.integers(EFFECTS).await, [20, 0]);
    block_in_place(|| drop(primary));
    check_stop_and_replay("failed-over", &new, &broker, running).await;
}

/// Waits until the consumer has made a check that began after this call. The check follows each count of the
/// blocked keys, and the retry of a dead letter follows the check.
async fn wait_for_check(world: &World, name: &str) {
    for _ in 0..2 {
        world
            .run(&format!(
                "insert into unanimo_blocked_keys values ('{name}', 'probe', 0, '', 0, 0)"
            ))
            .await;
        world
            .wait_for(0, "select count(*) from unanimo_blocked_keys where due = 0")
            .await;
        world
            .run("delete from unanimo_blocked_keys where lane = 'probe'")
            .await;
    }
}

/// Removes all marks and effects, and waits until the consumer has recorded the loss.
async fn restore(world: &World) {
    let marks: String = (0..40)
        .map(|table| format!("delete from unanimo_inbox_{table:02}; "))
        .collect();
    world
        .run(&format!(
            "begin; {marks}update effects set handled = 0, last = 0; commit"
        ))
        .await;
    let letters = "select count(*) from unanimo_dead_letters where id = 'lost commits'";
    world.wait_for(1, letters).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_stops_after_a_restore_into_its_running_server() {
    Log::of_process();
    for world in World::both("restored_inbox").await {
        let (name, broker) = (format!("restored-{:?}", world.dialect), Broker::default());
        world.expect_keys(0..1).await;
        let running = start(&name, &world.database, &broker);
        broker.send((1..=20).map(|number| message(number, 0)));
        broker.until_empty().await;
        wait_for_check(&world, &name).await;
        restore(&world).await;
        check_stop_and_replay(&name, &world, &broker, running).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sagas_stop_after_the_loss_of_a_message_to_one_of_them() {
    let shop = Shop::start(World::new(Dialect::Postgres, "saga_lost_message").await).await;
    let pay = async |_: &mut CrashingSession, _: &mut Order| -> Result<Progress, BoxError> {
        Ok(Progress::Waiting)
    };
    let saga: Checkout = Saga::new("payments").step(Step::new("pay", pay));
    let saga = Arc::new(saga.on_message(|order, _| {
        order.number = 7;
        Ok(())
    }));
    assert!(shop.begin(&saga, "42").await);
    send_message(&shop, "payments").await;
    let running = shop.run(&saga, "payments", shop.database(), quick());
    let received = r#"select count(*) from unanimo_sagas where state like '{"number":7,%' and due = 9223372036854775807"#;
    shop.world.wait_for(1, received).await;
    wait_for_check(&shop.world, "payments").await;
    restore(&shop.world).await;
    running.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mark_that_its_handler_rolls_back_is_no_loss() {
    for world in World::both("rolled_back_marks").await {
        let (broker, database) = (Broker::default(), world.database.clone());
        let handler = async move |message: Message| -> Result<(), BoxError> {
            let mut session = database.connect().await?;
            session.begin().await?;
            Inbox::new("billing").once(&mut session, &message).await?;
            session.rollback().await
        };
        let consumer = Consumer::new(Inbox::new("billing"), broker.subscribe(), world.database.clone());
        let running = tokio::spawn(consumer.options(quick()).run(handler, pending()));
        broker.send((1..=20).map(|number| message(number, number)));
        broker.until_empty().await;
        wait_for_check(&world, "billing").await;
        assert_eq!(
            world.integers("select count(*) from unanimo_dead_letters").await,
            [0]
        );
        running.abort();
    }
}
