//! A connection of a `PostgresConnector` pipelines messages.

use std::error::Error;
use std::time::Duration;

use tokio::time::timeout;
use unanimo_core::error_chain;
use unanimo_messages::{
    BoxError, Bytes, Connection, Database as _, Outbox, PostgresConnection, PostgresConnector, Sql, Value,
};

use super::broker::RefusingBroker;
use super::support::{TestOutbox, event};
use crate::servers::TIMEOUT;

async fn connect(world: &TestOutbox) -> PostgresConnection {
    let database = PostgresConnector::new(&world.url, None).await.unwrap();
    database.connect().await.unwrap()
}

async fn send(connection: &mut PostgresConnection, text: &str) -> Result<(), BoxError> {
    Ok(Outbox::new("orders").send(connection, event(text)).await?)
}

#[tokio::test]
async fn send_does_not_wait_for_the_server_and_keeps_the_order() {
    let world = TestOutbox::postgres("pipelined").await;
    let (mut first, mut second) = (connect(&world).await, connect(&world).await);
    first.begin().await.unwrap();
    send(&mut first, "a1").await.unwrap();
    send(&mut first, "a2").await.unwrap();
    let own = first.query_one("select count(*) from unanimo_outbox", &[]).await;
    assert_eq!(own.unwrap().get::<_, i64>(0), 2);

    // The server cannot reply before the first transaction has released the key.
    second.begin().await.unwrap();
    let sent = timeout(TIMEOUT, send(&mut second, "a4")).await;
    sent.unwrap().unwrap();
    assert!(timeout(Duration::from_millis(50), second.client()).await.is_err());
    send(&mut first, "a3").await.unwrap();
    first.commit().await.unwrap();
    second.commit().await.unwrap();

    let broker = RefusingBroker::default();
    let _relay = world.relay(&broker).await;
    assert_eq!(broker.texts(4).await, ["a1", "a2", "a3", "a4"]);
}

#[tokio::test]
async fn a_failed_pipelined_send_fails_the_next_call_and_nothing_is_committed() {
    let world = TestOutbox::postgres("refused_late").await;
    let mut sql = connect(&world).await;
    let tables = "create table effects (call text); alter table unanimo_outbox add constraint no_bad check (aggregateid <> 'b')";
    sql.batch_execute(tables).await.unwrap();
    const INSERT: &str = "insert into effects values ($1)";
    let calls = "commit commit_with raw_commit batch client execute query query_one query_opt send generic_execute generic_query";
    for call in calls.split(' ') {
        sql.begin().await.unwrap();
        sql.execute(INSERT, &[&call]).await.unwrap();
        send(&mut sql, "bad").await.unwrap();
        let error = match call {
            "commit" => sql.commit().await.unwrap_err(),
            "commit_with" => sql.commit_with(INSERT, &[Value::Text(call)]).await.unwrap_err(),
            "raw_commit" => sql.execute("commit", &[]).await.unwrap_err().into(),
            "batch" => sql
                .batch_execute("commit; insert into effects values ('after')")
                .await
                .unwrap_err()
                .into(),
            "client" => sql.client().await.unwrap_err().into(),
            "execute" => sql.execute(INSERT, &[&call]).await.unwrap_err().into(),
            "query" => sql.query("select 1", &[]).await.unwrap_err().into(),
            "query_one" => sql.query_one("select 2", &[]).await.unwrap_err().into(),
            "query_opt" => sql.query_opt("select 3", &[]).await.unwrap_err().into(),
            "send" => send(&mut sql, "a1").await.unwrap_err(),
            "generic_execute" => Sql::execute(&mut sql, "commit", &[]).await.unwrap_err(),
            _ => Connection::query(&mut sql, "select 4", &[]).await.unwrap_err(),
        };
        let error = error_chain(&*error as &dyn Error);
        assert!(error.contains("no_bad"), "{call}: {error}");
        sql.rollback().await.unwrap();
    }
    let stored = "select (select count(*) from effects) + (select count(*) from unanimo_outbox)";
    assert_eq!(sql.query_one(stored, &[]).await.unwrap().get::<_, i64>(0), 0);

    // After another statement has failed, the server refuses the message, and so the commit fails.
    sql.begin().await.unwrap();
    sql.execute("insert into missing values (1)", &[])
        .await
        .unwrap_err();
    send(&mut sql, "a2").await.unwrap();
    sql.commit().await.unwrap_err();
    // Outside of a transaction `send` does not pipeline, because there may be no next call to return the error.
    send(&mut sql, "bad").await.unwrap_err();
    sql.begin().await.unwrap();
    send(&mut sql, "bad").await.unwrap();
    sql.rollback().await.unwrap();
    let error = send(&mut sql, "bad").await.unwrap_err();
    assert!(error.to_string().contains("no_bad"), "{error}");
}

#[tokio::test]
async fn a_transaction_begins_and_commits_with_statements_without_values() {
    let world = TestOutbox::postgres("without_values").await;
    let mut sql = connect(&world).await;
    let values: &[Value<'_>] = &[];
    assert_eq!(sql.begin_with(&[("select 1", values)]).await.unwrap(), [1]);
    sql.commit_with("select 2", values).await.unwrap();
}

/// After a refused `COPY` the server sends an extra reply, which the commit must not mistake for its own.
#[tokio::test]
async fn a_commit_fails_after_a_refused_copy() {
    let world = TestOutbox::postgres("refused_copy").await;
    for is_combined in [false, true] {
        let mut sql = connect(&world).await;
        let commit = async |sql: &mut PostgresConnection| match is_combined {
            true => sql.commit_with("select 1", &[]).await,
            false => sql.commit().await,
        };
        sql.begin().await.unwrap();
        commit(&mut sql).await.unwrap();
        sql.begin().await.unwrap();
        let client = sql.client().await.unwrap();
        // The statement stays open, because closing it would consume the extra reply.
        let copy = client.prepare("copy missing from stdin").await.unwrap();
        assert!(client.copy_in::<_, Bytes>(&copy).await.is_err());
        assert!(commit(&mut sql).await.is_err());
    }
}
