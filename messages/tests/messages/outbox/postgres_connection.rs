//! A connection of a `PostgresConnector` reports each failure at once, and never a commit that has not
//! happened.

use unanimo_messages::{
    BoxError, Bytes, Connection, Database as _, Outbox, PostgresConnection, PostgresConnector, Value,
};

use super::support::{TestOutbox, event};

async fn connect(world: &TestOutbox) -> PostgresConnection {
    let database = PostgresConnector::new(&world.url, None).await.unwrap();
    database.connect().await.unwrap()
}

async fn send(connection: &mut PostgresConnection, text: &str) -> Result<(), BoxError> {
    Ok(Outbox::new("orders").send(connection, event(text)).await?)
}

#[tokio::test]
async fn a_failed_send_returns_its_error_and_nothing_is_committed() {
    let world = TestOutbox::postgres("refused_send").await;
    let mut sql = connect(&world).await;
    let tables = "create table effects (call text); alter table unanimo_outbox add constraint no_bad check (aggregateid <> 'b')";
    sql.batch_execute(tables).await.unwrap();
    const INSERT: &str = "insert into effects values ($1)";
    for call in ["commit", "commit_with"] {
        sql.begin().await.unwrap();
        sql.execute(INSERT, &[&call]).await.unwrap();
        let error = send(&mut sql, "bad").await.unwrap_err();
        assert!(error.to_string().contains("no_bad"), "{error}");
        match call {
            "commit" => sql.commit().await.unwrap_err(),
            _ => sql.commit_with(INSERT, &[Value::Text(call)]).await.unwrap_err(),
        };
        sql.rollback().await.unwrap();
    }
    // The commit that is sent with a failing statement commits nothing.
    sql.begin().await.unwrap();
    sql.execute(INSERT, &[&"last"]).await.unwrap();
    sql.commit_with("select 1 / $1", &[Value::Integer(0)])
        .await
        .unwrap_err();
    sql.rollback().await.unwrap();
    let stored = "select (select count(*) from effects) + (select count(*) from unanimo_outbox)";
    assert_eq!(sql.query_one(stored, &[]).await.unwrap().get::<_, i64>(0), 0);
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

#[tokio::test]
async fn a_relay_refuses_a_server_without_fsync() {
    let folder = unanimo_service_database::servers::folder("relay-without-fsync");
    let server = unanimo_harness::PostgresServer::start(&folder, &[("fsync", "off")]).unwrap();
    let options = unanimo_messages::RelayOptions::new(server.url("postgres"), "shop");
    let started = unanimo_messages::Relay::start(options, super::broker::RefusingBroker::default()).await;
    let error = started.unwrap_err().to_string();
    assert!(error.contains("alter system set fsync = on"), "{error}");
}
