//! Debezium in place of the relay, with the SQL and the configuration of the manual's page.

#![allow(clippy::unwrap_used, missing_docs)]

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Mutex;
use std::time::Duration;

use tokio::task::block_in_place;
use tokio::time::{Instant, sleep};
use unanimo_harness::{DebeziumServer, KafkaBroker, PostgresServer, fresh_folder};
use unanimo_messages::{
    BoxError, Connection as _, Consumer, Database as _, Event, Inbox, Message, Outbox, PostgresConnection,
    PostgresConnector, Relay, RelayOptions, create_consumer_tables,
};
use unanimo_messages_kafka::{KafkaOptions, KafkaPublisher, KafkaSubscriber, Start};

const PAGE: &str = include_str!("../../../docs/guides/debezium.md");

const TOPIC: &str = "debezium-orders";
/// Kafka Connect reads some texts as numbers or as JSON, and must not do so with these.
const KEYS: [&str; 3] = ["007", "1.50", "{\"größe\": 1}"];
const TRACE_PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const TRANSACTION: &str = "01890a5d-ac96-774b-bcce-b302099a8057";

const OUTBOX_ROWS: &str = "select count(*) from unanimo_outbox";
const HEARTBEAT: &str = "select debezium_heartbeat()";
const DROP_SLOT: &str = "select pg_drop_replication_slot('debezium_outbox')";

/// Long enough for Java programs on a saturated machine.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The text of the page's code block in this language.
fn code_block(language: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).unwrap();
    rest.split_once("```").unwrap().0
}

/// The messages that the handler has seen, by their ids. Its effects are in the table `effects`.
static SEEN: Mutex<BTreeMap<String, Message>> = Mutex::new(BTreeMap::new());

async fn handle(sql: &mut PostgresConnection, message: Message) -> Result<(), BoxError> {
    sql.execute("insert into effects (id) values ($1)", &[&message.id])
        .await?;
    SEEN.lock().unwrap().insert(message.id.clone(), message);
    Ok(())
}

/// A service that sends messages to itself.
struct Shop {
    database: PostgresConnector,
    sql: PostgresConnection,
    /// The committed messages, in their order.
    sent: Vec<Message>,
}

impl Shop {
    async fn create(url: &str) -> Self {
        let database = PostgresConnector::new(url, None).await.unwrap();
        let mut sql = database.connect().await.unwrap();
        Outbox::create_tables(&mut sql).await.unwrap();
        create_consumer_tables(&mut sql).await.unwrap();
        let effects = "create table effects (arrival serial, id text)";
        sql.batch_execute(effects).await.unwrap();
        sql.batch_execute(code_block("sql")).await.unwrap();
        Self {
            database,
            sql,
            sent: Vec::new(),
        }
    }

    async fn run(&self, statements: &str) {
        self.sql.batch_execute(statements).await.unwrap();
    }

    async fn count(&self, query: &str) -> usize {
        let count: i64 = self.sql.query_one(query, &[]).await.unwrap().get(0);
        count.try_into().unwrap()
    }

    /// Completes the message that the open transaction has just sent, and expects it at the consumer.
    async fn expect(&mut self, message: Message) {
        let last = "select id::text, time from unanimo_outbox order by position desc limit 1";
        let row = self.sql.query_one(last, &[]).await.unwrap();
        self.sent.push(Message {
            id: row.get(0),
            time: row.get(1),
            source: "shop".to_owned(),
            topic: TOPIC.to_owned(),
            kind: "OrderPlaced".to_owned(),
            ..message
        });
    }

    /// Sends three messages of each key: an empty one, one that is no text, and one that is JSON.
    async fn send_batch(&mut self) {
        self.sql.begin().await.unwrap();
        for payload in [&b""[..], &b"\xff\x00\xfe"[..], &b"{ \"a\": 1.0 }"[..]] {
            for key in KEYS {
                let event = Event {
                    key,
                    kind: "OrderPlaced",
                    payload,
                };
                Outbox::new(TOPIC).send(&mut self.sql, event).await.unwrap();
                let message = Message {
                    key: key.to_owned(),
                    payload: payload.to_vec().into(),
                    ..Message::default()
                };
                self.expect(message).await;
            }
        }
        self.sql.commit().await.unwrap();
    }

    /// Sends a message with all optional fields from a prepared transaction, as a branch does, and then
    /// commits or aborts it.
    async fn send_from_branch(&mut self, commits: bool) {
        self.run(&format!("begin; set local unanimo.transaction = '{TRANSACTION}'"))
            .await;
        let (key, payload) = (KEYS[0], &b"<order/>"[..]);
        let event = Event {
            key,
            kind: "OrderPlaced",
            payload,
        };
        let headers = [("ce-dataschema", "urn:order"), ("tenant", "\"Müller\" \\ Co")];
        let event = headers
            .iter()
            .fold(event.content_type("text/xml"), |event, (name, value)| {
                event.header(name, *value)
            });
        let outbox = Outbox::new(TOPIC).traced(TRACE_PARENT);
        outbox.send(&mut self.sql, event).await.unwrap();
        if commits {
            self.expect(Message {
                key: key.to_owned(),
                payload: payload.to_vec().into(),
                trace_parent: Some(TRACE_PARENT.to_owned()),
                transaction: Some(TRANSACTION.to_owned()),
                content_type: Some("text/xml".to_owned()),
                headers: headers
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
                ..Message::default()
            })
            .await;
        }
        self.run("prepare transaction 'branch'").await;
        let decision = if commits { "commit" } else { "rollback" };
        self.run(&format!("{decision} prepared 'branch'")).await;
    }

    /// Runs the consumer until the test ends.
    fn consume(&self, mut options: KafkaOptions) {
        options.start = Some(Start::First);
        let subscriber = KafkaSubscriber::new(options, TOPIC, TOPIC);
        let consumer = Consumer::new(Inbox::new("billing"), subscriber, self.database.clone());
        tokio::spawn(consumer.run_in_transaction(handle, pending()));
    }

    /// Waits until a query counts this number. Fails at once if a message was unreadable, or the connector
    /// has stopped.
    async fn until_counted(&self, query: &str, number: usize, debezium: Option<&DebeziumServer>) {
        let deadline = Instant::now() + TIMEOUT;
        while self.count(query).await != number {
            let log = debezium.map(|server| std::fs::read_to_string(server.log()).unwrap());
            let log = log.unwrap_or_default();
            let unreadable = "select count(*) from unanimo_dead_letters where unreadable is not null";
            assert_eq!(self.count(unreadable).await, 0);
            let has_stopped = ["Task is being killed", "Stopping after connector error"]
                .iter()
                .any(|text| log.contains(text));
            assert!(
                !has_stopped && Instant::now() < deadline,
                "{query} is not {number}\n{log}"
            );
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits for all sent messages. Each has to arrive unchanged, and to take effect once, in the order of
    /// its key.
    async fn check_effects(&self, debezium: &DebeziumServer) {
        let handled = "select count(distinct id) from effects";
        self.until_counted(handled, self.sent.len(), Some(debezium)).await;
        let rows = self
            .sql
            .query("select id from effects order by arrival", &[])
            .await
            .unwrap();
        let seen = SEEN.lock().unwrap();
        let mut effects: Vec<&Message> = rows.iter().map(|row| &seen[row.get::<_, &str>(0)]).collect();
        let mut sent: Vec<&Message> = self.sent.iter().collect();
        effects.sort_by_key(|message| &message.key);
        sent.sort_by_key(|message| &message.key);
        assert_eq!(effects, sent);
    }
}

fn start_debezium(broker: &KafkaBroker, postgres: &PostgresServer) -> DebeziumServer {
    // Later lines of a file of properties override earlier ones. The driver would wait only five seconds for
    // the server's answer about TLS.
    let connector = format!(
        "{}database.hostname=127.0.0.1\ndatabase.port={}\ndatabase.dbname=postgres\n\
         database.sslmode=disable\nheartbeat.interval.ms=500\n",
        code_block("properties"),
        postgres.port()
    );
    let settings = [("offset.flush.interval.ms", "500")];
    DebeziumServer::start(&fresh_folder(), broker, &settings, &connector).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn debezium_replaces_the_relay() {
    let settings = [("wal_level", "logical"), ("max_prepared_transactions", "1")];
    let postgres = PostgresServer::start(&fresh_folder(), &settings).unwrap();
    let settings = [
        ("group.initial.rebalance.delay.ms", "0"),
        ("offsets.topic.num.partitions", "1"),
        // A stall must not fence the broker.
        ("broker.session.timeout.ms", "600000"),
    ];
    let broker = KafkaBroker::start(&fresh_folder(), &settings).unwrap();
    broker
        .run_tool(
            "org.apache.kafka.tools.TopicCommand",
            &[
                "--create",
                "--topic",
                TOPIC,
                "--partitions",
                "4",
                "--config",
                "flush.messages=1",
            ],
        )
        .unwrap();
    let options = KafkaOptions::new(broker.address());
    let url = postgres.url("postgres");
    let mut shop = Shop::create(&url).await;

    // The relay sends some messages, and stops as if it had not deleted them yet.
    shop.send_batch().await;
    shop.run("create table undeleted as table unanimo_outbox").await;
    let publisher = KafkaPublisher::new(options.clone());
    let relay = Relay::start(RelayOptions::new(&url, "shop"), publisher)
        .await
        .unwrap();
    shop.until_counted(OUTBOX_ROWS, 0, None).await;
    relay.stop().await;
    shop.run("insert into unanimo_outbox table undeleted").await;
    shop.send_batch().await;
    // An update moves a row, so that the table is not in the order of its positions.
    shop.run("update unanimo_outbox set type = type where payload = ''")
        .await;

    // A new slot is ahead of the heartbeats of an earlier connector, and yet nothing has been sent through
    // it.
    shop.database
        .connect()
        .await
        .unwrap()
        .batch_execute(HEARTBEAT)
        .await
        .unwrap();
    shop.run("select pg_create_logical_replication_slot('debezium_outbox', 'pgoutput')")
        .await;
    shop.run(HEARTBEAT).await;
    shop.run(DROP_SLOT).await;
    assert_eq!(shop.count(OUTBOX_ROWS).await, shop.sent.len());

    let mut debezium = block_in_place(|| start_debezium(&broker, &postgres));
    shop.consume(options);
    shop.check_effects(&debezium).await;

    // These come from the log.
    shop.send_from_branch(false).await;
    shop.send_from_branch(true).await;
    shop.send_batch().await;
    shop.check_effects(&debezium).await;
    let rows = "select (select count(*) from unanimo_outbox) + (select count(*) from unanimo_outbox_keys)";
    shop.until_counted(rows, 0, Some(&debezium)).await;

    // Heartbeats delete no message that Kafka has not confirmed.
    debezium.kill().unwrap();
    let before = shop.sent.len();
    shop.send_batch().await;
    for _ in 0..2 {
        shop.run(HEARTBEAT).await;
    }
    assert_eq!(shop.count(OUTBOX_ROWS).await, shop.sent.len() - before);

    // So they survive the loss of the slot, as in a failover.
    let active = "select count(*) from pg_replication_slots where active";
    shop.until_counted(active, 0, None).await;
    shop.run(DROP_SLOT).await;
    block_in_place(|| debezium.restart()).unwrap();
    shop.check_effects(&debezium).await;
}
