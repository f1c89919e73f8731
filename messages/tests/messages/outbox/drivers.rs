//! The relay reads the messages that each driver writes.

use sqlx::{Connection as _, PgConnection};
use sqlx08::Connection as _;
use unanimo_messages::{Outbox, StatementCache};

use super::broker::RefusingBroker;
use super::support::{TestOutbox, event, postgres};

#[tokio::test]
async fn each_driver_sends_within_its_transactions() {
    let world = TestOutbox::postgres("drivers").await;
    let outbox = Outbox::new("orders");
    let mut client = postgres(&world.url).await;
    let mut statements = StatementCache::default();
    let mut sqlx = PgConnection::connect(&world.url).await.unwrap();
    let mut sqlx08 = sqlx08::PgConnection::connect(&world.url).await.unwrap();
    // In the second iteration the statement is prepared already.
    for (first, second, third) in [("a1", "a2", "a3"), ("a4", "a5", "a6")] {
        let mut transaction = client.transaction().await.unwrap();
        outbox.send(&mut transaction, event(first)).await.unwrap();
        let mut caching = statements.of(transaction.client());
        outbox.send(&mut caching, event("b0")).await.unwrap();
        transaction.commit().await.unwrap();
        let mut transaction = sqlx.begin().await.unwrap();
        outbox.send(&mut *transaction, event(second)).await.unwrap();
        transaction.commit().await.unwrap();
        let mut transaction = sqlx08.begin().await.unwrap();
        outbox.send(&mut *transaction, event(third)).await.unwrap();
        transaction.commit().await.unwrap();
    }
    let mut transaction = sqlx.begin().await.unwrap();
    outbox.send(&mut *transaction, event("a7")).await.unwrap();
    drop(transaction);
    sqlx.close().await.unwrap();
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    world.commit("a8").await;
    let texts = broker.texts(9).await;
    let of = |key| -> Vec<&String> { texts.iter().filter(|text| text.starts_with(key)).collect() };
    assert_eq!(of('a'), ["a1", "a2", "a3", "a4", "a5", "a6", "a8"]);
    assert_eq!(of('b'), ["b0", "b0"]);
}

#[tokio::test]
async fn a_transaction_of_mysql_async_sends() {
    let world = TestOutbox::mariadb("drivers").await;
    let outbox = Outbox::new("orders");
    let mut connection = mysql_async::Conn::from_url(&world.url).await.unwrap();
    for (text, commits) in [("a1", true), ("a2", false), ("a3", true)] {
        let mut transaction = connection.start_transaction(Default::default()).await.unwrap();
        outbox.send(&mut transaction, event(text)).await.unwrap();
        match commits {
            true => transaction.commit().await.unwrap(),
            false => transaction.rollback().await.unwrap(),
        }
    }
    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    assert_eq!(broker.texts(2).await, ["a1", "a3"]);
}
