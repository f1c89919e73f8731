//! The order of a key's messages when transactions overlap.

use std::collections::HashMap;

use futures::future::join_all;
use rand::RngExt as _;
use tokio::time::timeout;
use unanimo_messages::{Event, Outbox};
use unanimo_service_database::servers::TIMEOUT;

use super::broker::RefusingBroker;
use super::support::{TestOutbox, on_both_databases, postgres};

on_both_databases![only_transactions_with_the_same_key_are_serialized];

async fn only_transactions_with_the_same_key_are_serialized(world: TestOutbox) {
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let (mut first, mut second) = (world.connect().await, world.connect().await);
    first.run("begin").await;
    first.send("a1").await.unwrap();
    second.run("begin").await;
    let mut second = tokio::spawn(async move {
        second.send("a2").await.unwrap();
        second.run("commit").await;
    });
    world.commit("b3").await;
    world.commit("c4").await;
    assert_eq!(broker.texts(2).await, ["b3", "c4"]);
    assert!(!second.is_finished());
    first.send("a5").await.unwrap();
    first.run("commit").await;
    timeout(TIMEOUT, &mut second).await.unwrap().unwrap();
    assert_eq!(broker.texts(5).await[2..], ["a1", "a5", "a2"]);
}

/// Compares the order with the server's own commit timestamps.
#[tokio::test]
async fn the_broker_gets_the_messages_of_a_key_in_commit_order() {
    const CLIENTS: usize = 12;
    const TRANSACTIONS: usize = 60;
    const KEYS: [&str; 3] = ["a", "b", "c"];
    let world = TestOutbox::postgres("commit_order").await;
    let table = "create table sent (id text, written_by xid default pg_current_xact_id()::xid)";
    world.connect().await.run(table).await;
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    let clients = (0..CLIENTS).map(async |client| {
        let mut sql = postgres(&world.url).await;
        let outbox = Outbox::new("orders");
        for number in 0..TRANSACTIONS {
            let payload = format!("{client}-{number}");
            let insert = format!("insert into sent values ('{payload}')");
            let mut transaction = sql.transaction().await.unwrap();
            // Randomly chosen transactions write first, so that they already have a transaction id when they
            // lock the key.
            let is_early = rand::rng().random();
            if is_early {
                transaction.batch_execute(&insert).await.unwrap();
            }
            let event = Event {
                key: KEYS[rand::rng().random_range(0..KEYS.len())],
                kind: "OrderPlaced",
                payload: payload.as_bytes(),
            };
            outbox.send(&mut transaction, event).await.unwrap();
            if !is_early {
                transaction.batch_execute(&insert).await.unwrap();
            }
            transaction.commit().await.unwrap();
        }
    });
    join_all(clients).await;
    let messages = broker.messages(CLIENTS * TRANSACTIONS).await;

    let committed = "select id from sent order by pg_xact_commit_timestamp(written_by)";
    let committed = postgres(&world.url).await.query(committed, &[]).await.unwrap();
    let committed: Vec<String> = committed.iter().map(|row| row.get(0)).collect();
    let positions: HashMap<&[u8], usize> = committed.iter().map(String::as_bytes).zip(0..).collect();
    for key in KEYS {
        let of_key = messages.iter().filter(|message| message.key == key);
        let arrived: Vec<usize> = of_key.map(|message| positions[&*message.payload]).collect();
        assert!(arrived.is_sorted(), "{key}: {arrived:?}");
    }
}
