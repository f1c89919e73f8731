//! From an outbox to the effects, through a server with its own defaults that is killed.

use std::time::Duration;

use lapin::options::QueueDeclareOptions;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, NoTls};
use unanimo_harness::{PostgresServer, RabbitMqServer, fresh_folder};
use unanimo_messages::{
    BoxError, Consumer, Event, Inbox, Message, Outbox, PostgresConnection, PostgresConnector, PublishError,
    Publisher, Relay, RelayOptions, create_consumer_tables,
};
use unanimo_messages_rabbitmq::RabbitMqPublisher;

use crate::server::{Admin, publisher, subscriber};

const QUEUE: &str = "hello";
const MESSAGES: i64 = 100;

/// Passes on the last answer of the broker.
struct WatchedPublisher(RabbitMqPublisher, watch::Sender<String>);

impl Publisher for WatchedPublisher {
    async fn publish(&self, message: &Message) -> Result<(), PublishError> {
        let published = self.0.publish(message).await;
        self.1.send_replace(format!("{published:?}"));
        published
    }
}

async fn apply(sql: &mut PostgresConnection, message: Message) -> Result<(), BoxError> {
    let number: i64 = str::from_utf8(&message.payload)?.parse()?;
    sql.execute("insert into effects (number) values ($1)", &[&number])
        .await?;
    Ok(())
}

async fn count(sql: &Client, table: &str) -> i64 {
    let query = format!("select count(*) from {table}");
    sql.query_one(&query, &[]).await.unwrap().get(0)
}

async fn wait_until(sql: &Client, condition: &str) {
    let query = format!("select {condition}");
    let waiting = async {
        while !sql.query_one(&query, &[]).await.unwrap().get::<_, bool>(0) {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(Duration::from_secs(300), waiting).await.expect(condition);
}

async fn kill_and_restart(mut server: RabbitMqServer) -> RabbitMqServer {
    let restarting = spawn_blocking(move || {
        server.kill().unwrap();
        server.restart().unwrap();
        server
    });
    restarting.await.unwrap()
}

#[tokio::test]
async fn messages_wait_for_the_queue_of_the_quick_start_to_be_replaced_and_then_take_effect_once() {
    let database = PostgresServer::start(&fresh_folder(), &[]).unwrap();
    let server = RabbitMqServer::start(&fresh_folder()).unwrap();
    let url = database.url("postgres");
    let (mut sql, connection) = tokio_postgres::connect(&url, NoTls).await.unwrap();
    tokio::spawn(connection);
    Outbox::create_tables(&mut sql).await.unwrap();
    create_consumer_tables(&mut sql).await.unwrap();
    sql.batch_execute("create table effects (position serial, number bigint)")
        .await
        .unwrap();
    let mut transaction = sql.transaction().await.unwrap();
    for number in (0..MESSAGES).map(|number| number.to_string()) {
        let event = Event {
            key: "a",
            kind: "Counted",
            payload: number.as_bytes(),
        };
        Outbox::new(QUEUE).send(&mut transaction, event).await.unwrap();
    }
    transaction.commit().await.unwrap();

    let declare = async |server: &RabbitMqServer| {
        let admin = Admin::connect(server).await;
        admin
            .declare_with(QUEUE, QueueDeclareOptions::default(), &[])
            .await;
        admin
    };
    let start_refused_relay = async |server: &RabbitMqServer| {
        let (answers, mut answer) = watch::channel(String::new());
        let publisher = WatchedPublisher(publisher(server), answers);
        let relay = Relay::start(RelayOptions::new(&url, "shop"), publisher)
            .await
            .unwrap();
        let answered = answer.wait_for(|answer| answer.contains("Ok(") || answer.contains("unsafe setting"));
        let answer = timeout(Duration::from_secs(300), answered)
            .await
            .unwrap()
            .unwrap()
            .clone();
        assert!(
            answer.contains("not durable") && answer.contains("delete_queue hello"),
            "{answer}"
        );
        relay
    };
    declare(&server).await;
    start_refused_relay(&server).await.stop().await;
    let server = kill_and_restart(server).await;
    assert_eq!(count(&sql, "unanimo_outbox").await, MESSAGES);

    let admin = declare(&server).await;
    let relay = start_refused_relay(&server).await;
    admin.delete(QUEUE).await;
    wait_until(&sql, "not exists (select from unanimo_outbox)").await;
    let server = kill_and_restart(server).await;
    relay.stop().await;

    let is_done = format!("(select count(distinct number) from effects) = {MESSAGES}");
    let consume = async || {
        let database = PostgresConnector::new(&url, None).await.unwrap();
        let consumer = Consumer::new(Inbox::new("counter"), subscriber(&server, QUEUE), database);
        consumer
            .run_in_transaction(apply, wait_until(&sql, &is_done))
            .await;
    };
    tokio::join!(consume(), consume());
    let effects = sql
        .query("select number from effects order by position", &[])
        .await
        .unwrap();
    let effects: Vec<i64> = effects.iter().map(|row| row.get(0)).collect();
    assert_eq!(effects, (0..MESSAGES).collect::<Vec<_>>());
}
