//! Messages in the branches of distributed transactions.

use unanimo_mariadb::{MariaDb, MariaDbOptions};
use unanimo_messages::Outbox;
use unanimo_participant::{Bytes, ParticipantOptions, Preparation, ResourceManager};
use unanimo_postgres::{Postgres, PostgresOptions};
use unanimo_service_database::servers::{TIMEOUT, connect_with_retry};
use unanimo_values::{Timestamp, TransactionId};

use super::broker::RefusingBroker;
use super::support::{TestOutbox, event};

fn transaction(n: u64) -> TransactionId {
    let time = Timestamp::from_unix_ms(1_700_000_000_000 + n);
    TransactionId::new(time, u128::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

fn participant(world: &TestOutbox) -> ParticipantOptions {
    let (cluster, name) = ("test".parse().unwrap(), world.name.parse().unwrap());
    let mut options = ParticipantOptions::new(cluster, name, "127.0.0.1:9", ["127.0.0.1:9"], "/nowhere");
    options.in_flight = 10;
    options
}

/// An operation that sends this message, as JSON.
fn operation(text: &str) -> Bytes {
    format!("\"{text}\"").into()
}

/// Prepares a branch, and returns its redo.
async fn promise(manager: &impl ResourceManager, number: u64, text: &str) -> Bytes {
    let prepared = manager
        .prepare(transaction(number), operation(text))
        .await
        .unwrap();
    let Preparation::Yes { redo } = prepared else {
        panic!("{prepared:?}");
    };
    let voted = manager.vote(transaction(number), redo).await.unwrap();
    let Preparation::Yes { redo } = voted else {
        panic!("{voted:?}");
    };
    redo
}

/// A branch in doubt blocks only its own key, and its message is sent after the decision.
async fn test(world: &TestOutbox, manager: &impl ResourceManager) {
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let committed = promise(manager, 1, "a1").await;
    let aborted = promise(manager, 2, "b2").await;
    world.commit("c3 d4").await;
    assert_eq!(broker.texts(2).await.len(), 2);
    let busy = manager.prepare(transaction(5), operation("a5")).await.unwrap();
    let Preparation::NoWith(reason) = busy else {
        panic!("{busy:?}");
    };
    assert!(reason.starts_with("busy:"), "{reason}");

    manager.commit(transaction(1), committed).await.unwrap();
    manager.abort(transaction(2), Some(aborted)).await.unwrap();
    world.commit("a6 b7").await;
    let messages = broker.messages(5).await;
    let texts: Vec<&[u8]> = messages.iter().map(|message| &*message.payload).collect();
    let position = |text: &str| texts.iter().position(|other| *other == text.as_bytes()).unwrap();
    assert!(position("a1") < position("a6"), "{texts:?}");
    assert!(texts.contains(&b"b7".as_slice()));
    let sent_by = &messages[position("a1")].transaction;
    assert_eq!(*sent_by, Some(transaction(1).to_string()));
}

#[tokio::test]
async fn a_branch_on_postgresql_sends_with_its_decision() {
    let world = TestOutbox::postgres("branch").await;
    let mut options = PostgresOptions::new(&world.url, &participant(&world));
    options.operation_timeout = TIMEOUT;
    let manager = Postgres::connect_with(options).await.unwrap();
    let manager = manager.operation(async |sql: &mut unanimo_postgres::Sql, text: String| {
        Outbox::new("orders").send(sql, event(&text)).await?;
        Ok(unanimo_postgres::Vote::Yes)
    });
    manager.prepared().await.unwrap();
    test(&world, &manager).await;
}

async fn xa_manager(world: &TestOutbox) -> impl ResourceManager {
    let mut options = MariaDbOptions::new(&world.url, &participant(world));
    options.operation_timeout = TIMEOUT;
    let connect = || async { MariaDb::connect_with(options.clone()).await?.xa().await };
    let manager = connect_with_retry(connect).await.unwrap();
    let manager = manager.operation(async |mut sql: unanimo_mariadb::Sql, text: String| {
        Outbox::new("orders").send(&mut sql, event(&text)).await?;
        Ok(unanimo_mariadb::Vote::Yes)
    });
    manager.prepared().await.unwrap();
    manager
}

#[tokio::test]
async fn a_branch_on_mariadb_sends_with_its_decision() {
    let world = TestOutbox::mariadb("branch").await;
    test(&world, &xa_manager(&world).await).await;
}

/// Debezium would publish the rows that a branch writes to the binary log at its prepare, even if it aborts.
#[tokio::test]
async fn an_outbox_for_debezium_on_mariadb_refuses_branches() {
    let page = include_str!("../../../../docs/guides/debezium.md");
    let (_, block) = page.rsplit_once("```sql\n").unwrap();
    let world = TestOutbox::mariadb("guarded_branch").await;
    world
        .connect()
        .await
        .run(block.split_once("```").unwrap().0)
        .await;
    world.commit("a1").await;
    let refused = xa_manager(&world)
        .await
        .prepare(transaction(11), operation("a2"))
        .await;
    let refusal = format!("{refused:?}");
    assert!(refusal.contains("use_the_relay"), "{refusal}");
}
